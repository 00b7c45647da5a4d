services:
  watcher:
    image: busybox
    volumes: ["/var/run/docker.sock:/var/run/docker.sock"]
