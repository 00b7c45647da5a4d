services:
  queue:
    build: {args: ["VERSION=${TAG}-${FLAVOUR}"]}
    environment: [FLAVOUR]
