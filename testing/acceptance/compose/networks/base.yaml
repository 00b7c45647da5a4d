services:
  server:
    image: busybox
    init: true
    command: sh -c 'echo $$ROLE > /tmp/index.html; httpd -f -p 8000 -h /tmp'
