FROM docker.io/library/nginx:1.29 AS final
COPY index.html /usr/share/nginx/html/index.html
