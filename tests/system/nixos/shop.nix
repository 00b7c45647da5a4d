# PostgreSQL and nginx, with fixed user IDs, tmpfiles, a timer, and sandboxes like those of their NixOS modules.
let
  sandbox = ''
    NoNewPrivileges=yes
    PrivateDevices=yes
    ProtectControlGroups=yes
    ProtectHome=yes
    ProtectKernelTunables=yes
    ProtectProc=invisible
    ProtectSystem=strict
    SystemCallFilter=@system-service
  '';
in
import ./debian.nix {
  paths = "/usr/sbin/nginx /usr/lib/postgresql/*/bin /usr/lib/postgresql/*/lib/plpgsql.so /usr/lib/postgresql/*/lib/dict_snowball.so /usr/share/postgresql /usr/share/zoneinfo/Etc";
  etc = {
    "sysusers.d/shop.conf" = "u root 0\nu postgres 71\nu nginx 60";
    "tmpfiles.d/shop.conf" = "d /srv/www 755 postgres\nd /var/tmp 1777\nL /var/run - - - - /run";
    "systemd/system/multi-user.target.d/wants.conf" = "[Unit]\nWants=nginx.service postgresql.service report.timer greet.service";
    "systemd/system/postgresql.service" = ''
      [Service]
      Type=notify
      User=postgres
      StateDirectory=postgresql
      RuntimeDirectory=postgresql
      Environment=LANG=C PGDATA=/var/lib/postgresql/data
      ExecStartPre=/bin/sh -c '[ -e $PGDATA ] || /usr/lib/postgresql/*/bin/initdb --no-sync --no-locale'
      ExecStart=/bin/sh -c 'exec /usr/lib/postgresql/*/bin/postgres -c listen_addresses='
      KillSignal=SIGINT
      KillMode=mixed
      ${sandbox}
    '';
    "systemd/system/nginx.service" = ''
      [Service]
      User=nginx
      AmbientCapabilities=CAP_NET_BIND_SERVICE
      StateDirectory=nginx
      RuntimeDirectory=nginx
      ExecStart=/usr/sbin/nginx
      ${sandbox}
    '';
    "nginx/nginx.conf" = "daemon off; pid /run/nginx/pid; events {} http { access_log off; server { listen 80; root /srv/www; } }";
    "systemd/system/report.timer" = "[Timer]\nOnActiveSec=1\nOnUnitInactiveSec=1\nAccuracySec=1";
    "systemd/system/report.service" = ''
      [Unit]
      After=postgresql.service
      StartLimitIntervalSec=0
      [Service]
      Type=oneshot
      User=postgres
      ExecStart=-/bin/sh -c '/usr/lib/postgresql/*/bin/psql -Atc "table orders" >/srv/www/index.html'
    '';
    "systemd/system/greet.service" = ''
      [Service]
      Type=oneshot
      DynamicUser=yes
      LoadCredential=key:/run/icefield/files/key
      ExecStart=/bin/busybox grep -q sesame %d/key
    '';
  };
}
