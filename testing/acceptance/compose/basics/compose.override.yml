services:
  billing:
    ports: ["8081:8080", "127.0.0.1:8082:8080"]
