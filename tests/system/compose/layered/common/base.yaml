services:
  base:
    image: app:${TAG}
    command: [replaced]
    cap_add: [NET_ADMIN]
    healthcheck: {test: [CMD, "false"], retries: 5}
  app:
    extends: base
    env_file: app.env
    volumes: [".:/etc/app:ro"]
    restart: on-failure
