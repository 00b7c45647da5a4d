# A file server with a cache, a database and a background process that shares its volume.
name: cloud
services:
  app:
    image: nextcloud:31
    ports:
      - {target: 80, published: "8081", protocol: tcp}
    environment:
      - POSTGRES_HOST=db
      - POSTGRES_PASSWORD=${DB_PASSWORD:?set it in .env}
      - REDIS_HOST=cache
      - TRUSTED_DOMAINS
    volumes:
      - {type: volume, source: files, target: /var/www/html}
      - {type: tmpfs, target: /tmp}
  cron:
    image: nextcloud:31
    entrypoint: /bin/sh -c 'while sleep 300; do date; done'
    volumes: ["files:/var/www/html"]
  cache:
    image: redis:7
  db:
    image: postgres:17
    environment:
      POSTGRES_PASSWORD: ${DB_PASSWORD}
volumes:
  files:
