# Web servers on three machines. Start it with:  icefield dev examples/hello

cluster("hello")

# Under `icefield dev`, each node is a local agent process.
for zone in ["a", "b", "c"]:
    node("node-" + zone, cpu = 2, memory = "1GiB", labels = {"zone": zone})

service(
    "web",
    # The nodes get a copy of site/, where the program starts. $PORT_HTTP and $ICEFIELD_ADDRESS are set per replica.
    run = exec(["python3", "-m", "http.server", "--bind", "$ICEFIELD_ADDRESS", "$PORT_HTTP"], package = directory("site")),
    replicas = var("replicas", default = 4),
    cpu = "250m",
    memory = "64MiB",
    ports = {"http": dynamic()},
    health = http("/", port = "http", interval = "1s"),
    spread = [spread("zone")],
)
