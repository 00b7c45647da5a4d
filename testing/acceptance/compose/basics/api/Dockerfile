FROM busybox
COPY index.html /www/
CMD ["httpd", "-f", "-p", "7100", "-h", "/www"]
