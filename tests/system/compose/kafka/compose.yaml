# A message broker, its coordinator, and a step that creates a topic before the console starts.
services:
  zookeeper:
    image: zookeeper:3.9
    tmpfs: /datalog
  broker:
    image: apache/kafka:3.9.0
    hostname: broker
    depends_on: [zookeeper]
    ports: ["9092:9092"]
    environment:
      KAFKA_BROKER_ID: 1
      KAFKA_AUTO_CREATE_TOPICS_ENABLE: false
      KAFKA_ZOOKEEPER_CONNECT: zookeeper:2181
      KAFKA_ADVERTISED_LISTENERS: INSIDE://broker:19092,OUTSIDE://localhost:9092
  topics:
    image: apache/kafka:3.9.0
    depends_on: [broker]
    entrypoint: [/bin/sh, -c]
    command:
      - |
        for topic in orders; do
          kafka-topics.sh --bootstrap-server broker:19092 --create --topic "$$topic"
        done
  console:
    image: example/kafka-console
    ports: ["8080"]
    depends_on:
      topics: {condition: service_completed_successfully}
