FROM busybox AS develop
CMD ["sh", "/work/start"]

FROM develop AS release
COPY . /work
