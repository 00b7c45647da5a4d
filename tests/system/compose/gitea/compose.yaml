# A Git server in the older format, with its data in directories beside the file.
version: "3"
services:
  server:
    image: gitea/gitea:1.24
    restart: unless-stopped
    environment:
      - USER_UID=1000
      - GITEA__database__HOST=db:3306
    volumes:
      - ./gitea:/data
      - /etc/localtime:/etc/localtime:ro
    ports: ["3001:3000", "2222:22"]
  db:
    image: mariadb:11
    stop_grace_period: 1m
    volumes: ["./mysql:/var/lib/mysql"]
