# shellcheck shell=sh
# PID 1 of a NixOS container: it switches root to the state volume, connects systemd to Icefield, and boots the system.
#
#   container-init.sh STORE INIT [VARIABLE]...
#
# The agent provides /dev/console, /run, /volumes, the closure in STORE, and the values of the VARIABLEs.
set -eu
store=$1 init=$2
shift 2

# Without the volume, this directory is discarded with the container.
mkdir -p /volumes/state/root /sysroot
mount --bind /volumes/state/root /sysroot
mkdir -p /sysroot/etc
rm -f /sysroot/etc/resolv.conf
cat /etc/resolv.conf >/sysroot/etc/resolv.conf

# The runtime mounts cgroups read-only, and in the node's version.
umount -l /sys/fs/cgroup
mount -t cgroup2 -o nosuid,nodev,noexec cgroup2 /sys/fs/cgroup

for directory in /dev /proc /run /sys /volumes "$store"; do
  mkdir -p "/sysroot$directory"
  mount --rbind "$directory" "/sysroot$directory"
done
cd /sysroot
mkdir run/old-root
pivot_root . run/old-root
umount -l /run/old-root
rmdir /run/old-root
# systemd leaves this to the container manager, and needs it for the credentials of units.
mount --make-rshared /

mkdir -p /run/icefield /run/systemd/system/service.d /run/systemd/system.conf.d /run/systemd/journald.conf.d
# Only the names are written to disk, since some values are secrets.
printf '%s\n' '[Service]' "PassEnvironment=$*" >/run/systemd/system/service.d/icefield.conf
printf '%s\n' '[Manager]' ShowStatus=no LogColor=no >/run/systemd/system.conf.d/icefield.conf
printf '%s\n' '[Journal]' ForwardToConsole=yes Storage=volatile RuntimeMaxUse=16M >/run/systemd/journald.conf.d/icefield.conf
# NixOS allows ping to more groups than the user namespace has, which would fail systemd-sysctl.
mkdir -p /run/sysctl.d
echo '-net.ipv4.ping_group_range = 0 65535' >/run/sysctl.d/99-icefield.conf
# The console is the replica's log, and the kernel's file systems are the node's.
for unit in console-getty.service dev-hugepages.mount sys-fs-fuse-connections.mount sys-kernel-config.mount \
  sys-kernel-debug.mount sys-kernel-tracing.mount systemd-journald-audit.socket; do
  mkdir "/run/systemd/system/$unit.d"
  printf '%s\n' '[Unit]' 'ConditionVirtualization=!container' >"/run/systemd/system/$unit.d/icefield.conf"
done
# Otherwise a shutdown unmounts each path of the closure with a process of its own.
rest=${store#/} prefix=
while [ "$rest" != "${rest#*-}" ]; do prefix="$prefix${rest%%-*}\\x2d" rest=${rest#*-}; done
directory=/run/systemd/system/$(printf %s "$prefix$rest/" | tr / -).mount.d
mkdir "$directory"
printf '%s\n' '[Unit]' DefaultDependencies=no >"$directory/icefield.conf"

cat >/run/icefield/check-units <<'END'
#!/bin/sh
state=$(systemctl is-system-running --wait)
units() { systemctl list-units --all --plain --no-legend "$@" | while read -r unit _; do echo "$unit"; done; }

invalid_units() {
  for unit in $(units --state=bad-setting,error); do
    [ -z "$(systemctl show -P WantedBy,RequiredBy "$unit")" ] || echo "$unit"
  done
}

crashed_units() {
  for unit in $(units --state=auto-restart); do
    [ "$(systemctl show -P Result "$unit")" = success ] || echo "$unit"
  done
}

# systemd restarts a unit for ever if it crashes slowly enough. Two restarts within 30 s count as a failure, for 30 s.
crash_loops() {
  IFS=. read -r now _ </proc/uptime
  { systemctl show --state=running,activating,deactivating -p Id -p NRestarts '*.service'; echo; } | while IFS== read -r key value; do
    case $key in Id) unit=$value; continue ;; NRestarts) restarts=$value; continue ;; esac
    known=0 last=-30 ends=0 file=/run/icefield/restarts-$unit
    [ ! -s "$file" ] || read -r known last ends <"$file"
    if [ "${restarts:=0}" != "$known" ]; then
      if [ $((restarts - known + (now - last < 30))) -ge 2 ]; then ends=$((now + 30)); fi
      echo "$restarts $now $ends" >"$file"
    fi
    [ "$now" -ge "$ends" ] || echo "$unit"
  done
}

case $state in running | degraded) ;; *) echo "systemd is ${state:-not running}" >&2; exit 1 ;; esac

# The agent reads only a short line.
first() { set -- $("$1" | sort -u | head -n 3); echo "$*"; }
failed() { units --state=failed; invalid_units; }
restarting() { crashed_units; crash_loops; }
report="failed=$(first failed);restarting=$(first restarting)"
[ "$report" = 'failed=;restarting=' ] || { echo "$report" >&2; exit 1; }
END
chmod +x /run/icefield/check-units

export container=podman TERM=dumb
exec "$init"
