include: [tool.yaml]
services:
  proxy:
    extends: {file: base.yaml, service: server}
    environment: {ROLE: proxy}
    networks: [front]
    ports: ["${PUBLISHED:-8000}:8000"]
  app:
    extends: {file: base.yaml, service: server}
    image: socat
    entrypoint: [env]
    environment: {ROLE: app}
    networks: [front, back]
  store:
    extends: {file: base.yaml, service: server}
    environment: {ROLE: "store of ${COMPOSE_PROJECT_NAME}"}
    networks: [back]
  echo:
    image: socat
    command: ["UDP4-RECVFROM:5300,fork", "EXEC:cat"]
    networks: [back]
    ports: ["${PUBLISHED:-8000}:5300/udp"]
networks:
  front:
  back:
