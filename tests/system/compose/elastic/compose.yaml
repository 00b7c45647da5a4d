# A search engine and its dashboard, with limits on resources.
services:
  elasticsearch:
    image: elasticsearch:9.1.0
    environment:
      discovery.type: single-node
      ES_JAVA_OPTS: -Xms256m -Xmx256m
    ulimits:
      nofile: {soft: 1024, hard: 4096}
      core: 0
    deploy:
      resources:
        limits: {memory: 1g, cpus: "2"}
        reservations: {cpus: "0.5"}
    healthcheck:
      test: curl -fs http://localhost:9200/ || exit 1
      interval: 1s
      retries: 60
  kibana:
    image: kibana:9.1.0
    mem_limit: 768m
    ports: ["5601:5601"]
    environment:
      ELASTICSEARCH_HOSTS: '["http://elasticsearch:9200"]'
    depends_on:
      elasticsearch: {condition: service_healthy}
