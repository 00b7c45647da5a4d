# `icefield dev`, as root.
# shellcheck shell=sh

set_up() {
  :
}

# A cluster that runs applies changes of the file by itself.
up() {
  if ! systemctl --quiet is-active dev.scope; then
    systemd-run --quiet --scope --unit dev icefield dev compose.yaml --servers 1 --detach --timeout 240s >&2
  fi
}

inside() {
  service=$1
  shift
  icefield exec "$service/0" -- "$@"
}

diagnose() {
  icefield events -n 40
  icefield status
}
