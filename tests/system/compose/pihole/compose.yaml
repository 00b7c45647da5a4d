# A name server with one port for two protocols, and a secret under another name.
services:
  pihole:
    image: pihole/pihole
    ports: ["5354:53/tcp", "5354:53/udp", "8082:80"]
    environment:
      TZ: ${TZ:-Europe/Berlin}
      WEBPASSWORD_FILE: admin
    secrets:
      - {source: web_password, target: admin, mode: 0440}
    volumes: ["./etc-pihole:/etc/pihole", /var/log/pihole]
    dns: [127.0.0.1]
    logging: {driver: json-file}
    stop_signal: SIGINT
    restart: on-failure:3
secrets:
  web_password:
    environment: WEB_PASSWORD
