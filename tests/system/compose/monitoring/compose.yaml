# Metrics and dashboards, configured by a mounted file and a mounted directory.
services:
  prometheus:
    image: prom/prometheus:v3
    container_name: prometheus
    command:
      - --config.file=/etc/prometheus/prometheus.yml
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - metrics:/prometheus
  grafana:
    image: grafana/grafana
    user: "472"
    ports: [3000:3000]
    volumes: ["./datasources:/etc/grafana/provisioning/datasources"]
  node_exporter:
    image: prom/node-exporter
    read_only: true
    expose: [9100]
volumes:
  metrics: {}
