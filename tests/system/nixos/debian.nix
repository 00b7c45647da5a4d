# A module for the stand-in of NixOS. Its container boots through the real container-init.sh, but into this machine's systemd.
#
# `paths` are copied from this machine with their libraries, and `etc` has the texts of files below /etc.
{ paths ? "", etc }:
{ pkgs, ... }:
let
  root = pkgs.runCommand "debian" { } ''
    mkdir $out; cd $out
    for directory in bin lib lib64 sbin; do mkdir -p usr/$directory; ln -s usr/$directory .; done
    copy() { tar -c --mode=a-s -C / -T - "$@" 2>/dev/null | tar -x --keep-directory-symlink --skip-old-files; }
    dpkg -L systemd | grep -E '^(/usr)?/(bin/|lib/systemd/system(/|d))' | copy --no-recursion
    ls -d /bin/busybox /bin/mount /bin/umount /usr/lib/os-release ${paths} | copy
    find usr -type f -perm -100 | xargs ldd 2>/dev/null | grep -oE '\s/\S+' | tr -d '\t ' | sort -u | copy --dereference
    mkdir busybox; $out/usr/bin/busybox --install -s busybox; $out/usr/bin/busybox --install -s usr/bin
  '';

  install = name: "mkdir -p /etc/${dirOf name}; cp -f ${pkgs.writeText "etc" etc.${name}} /etc/${name};";

  # This corresponds to stage 2 of NixOS.
  activate = pkgs.writeText "activate" ''
    #!${root}/busybox/sh -e
    mkdir -p /usr /var /run/current-system
    mount --bind ${root}/usr /usr
    for directory in bin lib lib64 sbin; do ln -sfn usr/$directory /$directory; done
    ln -s /usr /run/current-system/sw
    ${toString (map install (builtins.attrNames etc))}
    touch /etc/machine-id
    mkdir -p /etc/sysctl.d; echo 'net.ipv4.ping_group_range=0 2147483647' >/etc/sysctl.d/60-nixos.conf
    # Like logrotate, whose check is a unit of every NixOS.
    [ "$(stat -c %u "$0")" = 0 ] || { echo "$0 has the wrong owner" >/dev/console; exit 1; }
    exec /lib/systemd/systemd
  '';

  # A closure may have a store path that is a link to anywhere.
  link = pkgs.runCommand "link" { } "ln -s /etc/debian_version $out";

  init = pkgs.writeText "init" ''
    #!${root}/busybox/sh
    # ${link}
    export PATH=${root}/busybox
    exec sh ${./container-init.sh} ${builtins.storeDir} "''${0%/*}/activate" "$@"
  '';
in
{
  system.build.icefieldContainer = pkgs.runCommand "container" { } "install -D ${init} $out/init; install ${activate} $out/activate";
}
