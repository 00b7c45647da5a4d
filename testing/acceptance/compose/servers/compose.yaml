services:
  front:
    image: nginx
    ports: ["80:80"]
    volumes: ["./front.conf:/etc/nginx/conf.d/default.conf:ro"]
    depends_on: [back]
  back:
    image: nginx
    deploy: {replicas: 3}
    volumes: ["pages:/usr/share/nginx/html"]
  db:
    image: postgres
    restart: always
    environment:
      RELEASE: first
    healthcheck:
      test: psql -h db -U postgres -c 'select 1'
      interval: 2s
      retries: 60
  migrate:
    image: postgres
    command: [psql, -h, db, -U, postgres, -c, "create table if not exists notes (note text)"]
    depends_on:
      db: {condition: service_healthy}
  app:
    image: postgres
    init: true
    command: sh -ec "psql -h db -U postgres -c 'table notes'; httpd -f -h /tmp"
    depends_on:
      migrate: {condition: service_completed_successfully}
    healthcheck:
      test: if test -e /tmp/busy; then echo >> /tmp/failures; false; fi
      interval: 1s
      retries: 2
volumes:
  pages:
