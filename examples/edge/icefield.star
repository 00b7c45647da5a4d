# nginx on every node as a reverse proxy for `web`. See docs/high-availability.md.
#
# Locally, only one nginx can bind the port, and port 80 needs root. This starts a single node, and serves the site
# at http://localhost:8080:
#
#   icefield dev examples/edge --sample 1 -D port=8080

cluster("edge")

for name in ["one", "two", "three"]:
    node(name, cpu = 2, memory = "2GiB")

service("edge",
    run = exec(["nginx", "-e", "stderr", "-p", ".", "-c", "$FILE_NGINX_CONF"]),
    files = [file("nginx.conf", content = template(text_file("nginx.conf")), reload = signal("HUP"))],
    ports = {"http": var("port", default = 80)},
    health = tcp("http"),
    daemon = True,
)

service("web",
    run = exec(["python3", "-m", "http.server", "--bind", "$ICEFIELD_ADDRESS", "$PORT_HTTP"]),
    replicas = 2,
    ports = {"http": dynamic()},
    health = http("/", port = "http"),
)
