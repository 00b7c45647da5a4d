# Nearly every setting that has a counterpart. Without `custom`, it needs no custom resource.
cluster("all")
namespace("batch", cpu = 2, memory = "4GiB", replicas = 20)

image = "registry.example.com/app@sha256:" + "0" * 64

service("web",
    run = container(image, ["--listen=$ICEFIELD_ADDRESS:$PORT_HTTP", "--node=$ICEFIELD_NODE", "$$(literal)"], user = "33:33",
        tmpfs = ["/cache"], mounts = {"/site": directory("app")}, credentials = secret("registry")),
    replicas = auto(min = 2, max = 8, target = {"cpu": 0.7}, learn = False),
    ports = {"http": 80, "a-rather-long-name": dynamic()},
    env = {"YES": "no", "OCTAL": "0o17", "CLOCK": "22:22", "LINES": " a\n\n#b\n", "DB": "$DB_HOST:$DB_PORT_SQL", "KEY": secret("key")},
    files = [file("/etc/web.conf", content = "plain\n"), file("/etc/key", content = secret("key"))],
    uses = ["db"],
    after = ["db"],
    require = {"tier": ["front", "edge"], "generation": at_least(3), "spot": absent(), "rack": not_in(["r1"])},
    prefer = [prefer("zone", "a", weight = 5), prefer("disk", "hdd", weight = -20)],
    spread = [spread("zone", max_skew = 1, min_domains = 2), spread("node", max = 1)],
    affinity = [near("db", "zone")],
    anti_affinity = ["batch/tool"],
    tolerate = ["edge"],
    priority = 10,
    process = process(read_only_root = True, workdir = "/site"),
    health = http("/up", port = "http", headers = {"Host": "example.com"}),
    liveness = tcp("http"),
    metrics = http("/metrics", port = "http"),
    update = canary(percent = 25, manual_promotion = True, max_unavailable = 0, max_surge = 2),
)
service("db",
    run = container(image, mounts = {"/var/lib/db": "data"}, isolation = "vm"),
    ports = {"sql": "5432/tcp"},
    volumes = {"data": "10GiB"},
    health = command(["pg_isready", "-p", "$PORT_SQL"]),
)
service("agent", run = container(image, init = True), daemon = True, ports = {"dns": 53}, volumes = {"state": volume()}, health = tcp("dns"))
service("tool", namespace = "batch", run = exec(["sh", "run"], package = directory("app")), ports = {"grpc": dynamic()},
    health = grpc("grpc"), uses = ["web"], priority = -5, layout = "packed", resources = {"gpu": 1}, update = blue_green(),
    files = [file("tool.conf", content = template("{{ service }} of {{ cluster }}"))])
job("migrate", run = container(image, entrypoint = ["migrate"]), uses = ["web"], retries = 1, deadline = "5m", volumes = {"work": volume(), "backups": nfs("10.0.0.5", "/backups", shared = True)})
job("report", namespace = "batch", run = container(image), schedule = cron("30 6 * * mon-fri", "Europe/Berlin"))

# Nomad rejects sidecars and init steps.
tasks = {} if var("platform", default = "kubernetes") == "nomad" else {
    "init_steps": [task("fill", container(image, mounts = {"/work": scratch("work")}, tmpfs = ["/run"]), env = {"KEY": secret("key")})],
    "sidecars": [task("proxy", container(image, ["$ICEFIELD_IP"], user = "101"))],
}
service("media",
    run = container(image, user = "33", publish = {"http": 8443}, mounts = {"/work": scratch("work")}, tmpfs = ["/run"], hostname = "box",
        extra_hosts = {"nas": "10.0.0.5"}, shm_size = "128MiB", sysctls = {"net.ipv4.tcp_syncookies": "1"}, cap_add = ["CHOWN"], **tasks),
    ports = {"http": 8080}, virtual_ports = {80: "http"}, aliases = ["pictures"], memory_limit = "1GiB",
    volumes = {"media": volume(shared = "media")} if tasks else {},
)

if var("custom", default = True):
    tls = var("tls", default = "secret")
    gateway("public",
        routes = [
            route("example.com", to = {"web": 9, "batch/tool": 1}, response_headers = {"Server": "", "X-Site": "all"}),
            route("example.com/api/*", to = "web", strip = "/api", timeout = "5s"),
            route("www.example.com", to = redirect("https://example.com")),
            route("5432/tcp", to = "db"),
            route("53/udp", to = "agent"),
        ],
        tls = secret("site") if tls == "secret" else acme("ops@example.com") if tls == "acme" else tls,
    )
    allow("public", to = "web")
    allow("public", to = "db")
mesh(exclude = ["agent"], mtls = var("mtls", default = "strict"), rules = "report" if var("report", default = False) else "enforce")
allow("web", to = "db")
allow("batch/tool", to = "web", methods = ["GET"], paths = ["/v1/*", "/status"])
allow("migrate", to = "web", port = "http")
