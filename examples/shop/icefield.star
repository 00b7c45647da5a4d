# A small shop: services that discover each other through endpoint files, and a daemon that monitors the nodes.
#
#   public ──▶ web ──▶ api ──▶ store ◀── migrate       monitor
#              worker ──┘
#
# The store is a password-protected database with the orders on a volume. The startup order is:
# the store, the migration job, then their dependents.
#
# Start it with `icefield dev examples/shop`, then open https://shop.localhost:8443/ and the dashboard.
# After `icefield apply examples/shop -D release=faulty`, orders fail.

load("lib.star", "python", "python_service")

cluster("shop")

# Reserve some of each node's capacity for the system.
reserve = {"cpu": "250m", "memory": "128MiB"}

def machine(name, cpu, memory, zone, tier):
    node(name, cpu = cpu, memory = memory, reserve = reserve, labels = {"zone": zone, "tier": tier})

machine("front-1", cpu = 2, memory = "2GiB", zone = "a", tier = "front")
machine("front-2", cpu = 2, memory = "2GiB", zone = "b", tier = "front")
machine("back-1", cpu = 4, memory = "4GiB", zone = "a", tier = "back")
machine("back-2", cpu = 4, memory = "4GiB", zone = "b", tier = "back")

python_service(
    "web",
    tier = "front",
    replicas = var("web", default = 2),
    uses = ["api"],
    env = {"SHOP_TITLE": var("title", default = "The Icefield Shop")},
    # Blue-green, so clients never see two versions at once: all new replicas start, then discovery switches.
    update = blue_green(scale_down_delay = "10s", deadline = "30s"),
)

# The error budget: one request in a thousand may fail or be slow.
slo("checkout", service = "web", objective = 99.9, latency = "300ms", window = "30d")

# Set it with `icefield secret set store-password`; `icefield dev` generates one.
password = {"STORE_PASSWORD": secret("store-password")}

# The orders are on a local persistent volume.
python_service("store", tier = "back", replicas = 1, volumes = {"data": volume()}, env = password)

# Runs once per schema version, before its dependents.
migrate = job("migrate",
    run = python("migrate"),
    env = {"SCHEMA": var("schema", default = "1")} | password,
    uses = ["store"],
    after = ["store"],
    deadline = "1m",
)

# One of the three replicas is the canary, and must stay healthy for five seconds.
python_service(
    "api",
    tier = "back",
    replicas = 3,
    uses = ["store"],
    after = [migrate],
    env = {"RELEASE": var("release", default = "1")} | password,
    update = canary(count = 1, bake_time = "5s", deadline = "30s"),
)

# Batch work shares a quota of one core.
namespace("batch", cpu = 1)

# Processes orders in a zone that has a replica of the api, and has no ports. On a full node it is preempted by
# customer-facing services.
service(
    "worker",
    run = python("worker"),
    replicas = var("workers", default = 2),
    cpu = "200m",
    memory = "64MiB",
    uses = ["api"],
    after = ["api"],
    env = {"RELEASE": var("release", default = "1")},
    namespace = "batch",
    priority = -10,
    affinity = [near("api", "zone")],
    spread = [spread("node")],
    # During a rollout, one replica may be unavailable and one may surge.
    update = rolling(max_unavailable = 1, max_surge = 1),
)

# One replica per node, each with its own volume.
service(
    "monitor",
    run = python("monitor"),
    daemon = True,
    cpu = "50m",
    memory = "32MiB",
    volumes = {"data": volume()},
)

# The ingress. With your own domain, such as -D site=shop.example.com, it gets a certificate from Let's Encrypt.
site = var("site", default = "shop.localhost")
gateway("public",
    on = {"tier": "front"},
    routes = [route(site, to = "web", compress = True, fallback = page("<h1>Back soon</h1>"))],
    tls = "self-signed" if site.endswith(".localhost") else acme("ops@example.com"),
)

# Host metrics for Prometheus. On Debian: -D node_exporter=prometheus-node-exporter
exporter = var("node_exporter", default = "")
if exporter:
    service(
        "node-exporter",
        run = exec([exporter, "--web.listen-address=$ICEFIELD_ADDRESS:$PORT_HTTP"]),
        daemon = True,
        cpu = "50m",
        memory = "64MiB",
        ports = {"http": dynamic()},
        health = tcp("http"),
        metrics = http("/metrics", port = "http"),
    )

# Services use mTLS, and only these calls are allowed. Prometheus must reach the exporter directly.
mesh(mtls = "strict", exclude = ["node-exporter"] if exporter else [])
allow("public", to = "web")
allow("web", to = "api", paths = ["/items", "/orders"])
allow("batch/worker", to = "api", methods = ["POST"])
allow("api", to = "store")
allow("migrate", to = "store")
