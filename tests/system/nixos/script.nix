# A system whose only service runs $SCRIPT, and which exits with it.
import ./debian.nix {
  etc."systemd/system/multi-user.target.d/wants.conf" = "[Unit]\nWants=main.service";
  etc."systemd/system/main.service" = ''
    [Unit]
    FailureAction=exit
    [Service]
    SyslogIdentifier=main
    ExecStart=/bin/sh -c 'eval "$$SCRIPT"'
  '';
}
