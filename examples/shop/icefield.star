# A small shop: programs that find each other through the files Icefield gives them, and one that watches the machines.
#
#   public ──▶ web ──▶ api ──▶ store ◀── migrate       monitor
#              worker ──┘
#
# The store has its orders on a volume, and runs statements for whoever knows its password, a secret. They start in order:
# the store, the job that makes its tables, then what needs these.
#
# Start it with `icefield dev examples/shop`, then open https://shop.localhost:8443/ and the dashboard.
# After `icefield apply examples/shop -D release=faulty`, orders fail.

load("lib.star", "python", "python_service")

cluster("shop")

# Some of every machine is kept free for the machine itself.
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
    # Nobody sees two titles at once: all new ones start beside the old ones, then discovery switches.
    update = blue_green(scale_down_delay = "10s", deadline = "30s"),
)

# Of a thousand requests, one may fail or be slow.
slo("checkout", service = "web", objective = 99.9, latency = "300ms", window = "30d")

# Nobody knows the password before `icefield secret set store-password`; `icefield dev` makes one up.
password = {"STORE_PASSWORD": secret("store-password")}

# The orders are in a directory of its machine, which outlives it.
python_service("store", tier = "back", replicas = 1, volumes = {"data": volume()}, env = password)

# Runs once for each form that the tables are to have, before anything that needs it.
migrate = job("migrate",
    run = python("migrate"),
    env = {"SCHEMA": var("schema", default = "1")} | password,
    uses = ["store"],
    after = ["store"],
    deadline = "1m",
)

# One of three goes first, and must do well for five seconds.
python_service(
    "api",
    tier = "back",
    replicas = 3,
    uses = ["store"],
    after = [migrate],
    env = {"RELEASE": var("release", default = "1")} | password,
    update = canary(count = 1, bake_time = "5s", deadline = "30s"),
)

# What can wait: all of it together gets no more than a core.
namespace("batch", cpu = 1)

# Works through the orders, in a zone that has a part of the api, and listens on nothing. On a full machine it gives way to
# what customers wait for.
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
    # One can be spared, and a third one may help out meanwhile.
    update = rolling(max_unavailable = 1, max_surge = 1),
)

# One on every machine, each with a file of its own that stays there.
service(
    "monitor",
    run = python("monitor"),
    daemon = True,
    cpu = "50m",
    memory = "32MiB",
    volumes = {"data": volume()},
)

# The way in for visitors. With a name of your own, such as -D site=shop.example.com, it gets a certificate from Let's Encrypt.
site = var("site", default = "shop.localhost")
gateway("public",
    on = {"tier": "front"},
    routes = [route(site, to = "web", compress = True, fallback = page("<h1>Back soon</h1>"))],
    tls = "self-signed" if site.endswith(".localhost") else acme("ops@example.com"),
)

# The machines' own metrics, for a Prometheus. On Debian: -D node_exporter=prometheus-node-exporter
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

# All calls between the programs are encrypted, and only these are allowed. A Prometheus must reach the exporter directly.
mesh(mtls = "strict", exclude = ["node-exporter"] if exporter else [])
allow("public", to = "web")
allow("web", to = "api", paths = ["/items", "/orders"])
allow("batch/worker", to = "api", methods = ["POST"])
allow("api", to = "store")
allow("migrate", to = "store")
