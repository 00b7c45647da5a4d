services:
  shop:
    image: busybox
    init: true
    command: sh -c 'echo uploaded > /media/photo; echo shop > /tmp/index.html; httpd -f -p 8080 -h /tmp'
    ports: ["8080:8080"]
    volumes: ["media:/media"]
  billing:
    image: busybox
    init: true
    command: sh -c 'echo billing > /tmp/index.html; httpd -f -p 8080 -h /tmp'
    profiles: [full]
  debug:
    image: busybox
    command: [httpd, -f]
    profiles: [debug]
  job_api:
    build: api
    init: true
    container_name: api-one
    volumes: ["pages:/www"]
    networks:
      default:
        aliases: [api.example.test]
  client:
    build: {context: source, target: develop}
    init: true
    environment:
      API: job_api:7100
      cluster.mode: single
      EMPTY: ""
      PRICE: $$5 ${UNSET:-each}
    volumes: ["./source:/work", "./uploads:/srv/uploads", "./data:/srv/data", "media:/media:ro"]
volumes:
  media:
  pages:
