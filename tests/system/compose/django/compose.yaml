# A web application whose migration must finish first. Its services share settings by an anchor.
x-app: &app
  build:
    context: .
    dockerfile: docker/Dockerfile
  env_file: app.env
  working_dir: /app
services:
  migrate:
    <<: *app
    command: python manage.py migrate
    restart: "no"
    depends_on:
      db: {condition: service_healthy}
  web:
    <<: *app
    command: gunicorn --bind "0.0.0.0:8000" shop.wsgi
    ports: ["${WEB_PORT:-8000}:8000"]
    init: true
    depends_on:
      migrate: {condition: service_completed_successfully}
  db:
    image: postgres:${POSTGRES_VERSION:-17}
    environment: {POSTGRES_USER: shop}
    healthcheck:
      test: ["CMD-SHELL", "pg_isready -U $$POSTGRES_USER"]
      interval: 1s
      timeout: 5s
      retries: 5
      start_period: 1m30s
