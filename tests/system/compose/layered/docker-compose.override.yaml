services:
  web:
    environment: {MODE: development}
    ports: [{target: 80, published: "8080"}, "8081:80"]
    volumes: ["./common:/srv:ro"]
    networks:
      default: {aliases: [www.example.test]}
    healthcheck: {test: [CMD, "true"]}
  worker:
    ports: !override ["9001:9000"]
    tmpfs: [/tmp]
    user: !reset
    environment:
      GONE: !reset null
