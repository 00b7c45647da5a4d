# A proxy in front of two replicas, with its routes in an inline config.
services:
  proxy:
    image: traefik:v3
    command: ["--providers.file.filename=/etc/traefik/routes.yml", "--log.level=${LOG_LEVEL:-INFO}"]
    ports: ["8088:80"]
    configs:
      - {source: routes, target: /etc/traefik/routes.yml}
  whoami:
    image: traefik/whoami
    command: --port 2001
    labels: ["traefik.enable=true"]
    deploy:
      mode: replicated
      replicas: 2
      restart_policy: {condition: any, max_attempts: 5}
configs:
  routes:
    content: |
      http:
        services:
          whoami: {loadBalancer: {servers: [{url: "http://whoami:2001"}]}}
