# A cluster of one installed machine. The project gets a namespace with its name.
# shellcheck shell=sh

set_up() {
  icefield install --new-cluster --yes
  printf 'cluster("home")\nnode("%s")\n' "$(hostname)" >/root/icefield.star
  icefield apply --yes /root/icefield.star
}

up() {
  icefield apply --yes compose.yaml >&2
}

inside() {
  service=$1
  shift
  icefield exec "${PWD##*/}/$service/0" -- "$@"
}

diagnose() {
  journalctl --unit 'icefield*' --lines 30 --no-hostname
  icefield events -n 40
  icefield status
}

pg_isready() {
  /opt/run pg_isready "$@"
}
