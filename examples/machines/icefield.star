# Three virtual machines from one image, and a web server on them. docs/machines.md shows how to make debian.tar; then, as root:
#
#   icefield machine create web examples/machines --on qemu

# Emulated machines on a busy host can miss heartbeats for several seconds.
cluster("machines", lease = "20s")

base("debian", root = var("root", default = "debian.tar"))
pool("web", count = var("count", default = 3), base = "debian", cpu = 1, memory = "256MiB")

service(
    "hello",
    run = exec(["sh", "-c", """
        echo "Hello from $$(uname -n)" > index.html
        exec busybox httpd -f -p $ICEFIELD_ADDRESS:$PORT_HTTP
    """]),
    replicas = 3,
    cpu = "100m",
    memory = "32MiB",
    ports = {"http": dynamic()},
    health = http("/", port = "http", timeout = "5s"),
    spread = [spread("node")],
)
