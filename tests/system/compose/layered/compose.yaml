# The ways to assemble a project: include, extends, an override file, profiles and variables.
include: [queue/compose.yaml]
services:
  web:
    extends: {file: common/base.yaml, service: app}
    command: serve --title "a \"b\" \c" '' '$$HOME' $$(date +%s) a#b ${UNSET:+no} ${EMPTY-no} ${EMPTY:-${TAG}} 2>&1
    environment: [MODE=production, FROM_FILE=own, TAG, UNSET, EMPTY=, "PROJECT=${COMPOSE_PROJECT_NAME}", a.b=c]
    env_file: [{path: missing.env, required: false}]
    cap_add: !override [NET_RAW]
    ports: ["8080:80", "127.0.0.1:5000-5001:6000-6001/udp"]
    volumes: ["media_files:/media", /cache, "./queue/:/srv/"]
    networks: [front]
    links: ["queue:broker"]
    extra_hosts: ["old:10.0.0.1", "node=host-gateway"]
    configs: [motd]
    depends_on:
      debug: {condition: service_started, required: false}
  tunnel:
    image: busybox
    network_mode: service:web
    working_dir: /srv
    volumes_from: ["web:ro"]
  worker:
    image: worker
    profiles: [full]
    ports: ["9000:9000"]
    tmpfs: /run
    user: nobody
    environment: {KEPT: 1.50, GONE: yes, SWITCH: off}
    networks: [front]
  debug:
    image: busybox
    profiles: [debug]
networks:
  front:
volumes:
  media_files:
configs:
  motd: {content: "version ${TAG} costs $$0"}
