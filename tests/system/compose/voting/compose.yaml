# A poll: a built front end, a queue, two workers and a database, in two networks.
services:
  vote:
    build: {context: ./vote, target: final}
    ports: ["5000:80"]
    networks: [front, back]
    depends_on:
      redis: {condition: service_healthy}
  worker:
    image: example/vote-worker
    deploy: {replicas: 2}
    networks: [back]
    depends_on:
      redis: {condition: service_healthy}
      db: {condition: service_healthy}
  redis:
    image: redis:7
    networks: [back]
    volumes: ["./checks:/checks:ro"]
    healthcheck: {test: sh /checks/redis.sh, interval: 1s}
  db:
    image: postgres:17
    networks: [back]
    environment: {POSTGRES_PASSWORD: votes}
    healthcheck:
      test: [CMD, pg_isready]
      interval: 1s
  seed:
    image: example/vote-worker
    profiles: [seed]
    restart: "no"
networks:
  front: {}
  back: {}
