# The oracle: Docker Compose, on Podman's Docker API.
# shellcheck shell=sh
export DOCKER_HOST=unix:///run/podman.sock DOCKER_BUILDKIT=0

set_up() {
  printf '%s\n' 'unqualified-search-registries = ["docker.io"]' '[[registry]]' 'prefix = "docker.io"' \
    "location = '$NEIGHBOR:5000'" 'insecure = true' >/etc/containers/registries.conf
  systemd-run --quiet podman system service --time 0 "$DOCKER_HOST"
  until [ -S /run/podman.sock ]; do sleep 0.1; done
}

up() {
  docker-compose up --detach --quiet-pull >&2
}

inside() {
  docker-compose exec -T "$@"
}

diagnose() {
  docker-compose ps --all
  docker-compose logs --tail 20
}
