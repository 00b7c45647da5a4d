# The application of the acceptance suite. Each release changes a file of the directory web/.

cluster("shop")

service("db",
    run = exec(["/opt/run", "sh", "$FILE_DB_SH"]),
    files = [file("db.sh", content = text_file("db.sh")), file("password", content = secret("db-password"))],
    volumes = {"data": volume(backup = True)},
    ports = {"sql": dynamic()},
    memory = "256MiB",
    health = tcp("sql"),
    require = {"site": "rack"},
)

connection = file("pg_service.conf", content = template(text_file("pg_service.conf")))
client = {"PGSERVICEFILE": "$FILE_PG_SERVICE_CONF", "PGSERVICE": "db"}

migrate = job("migrate",
    run = exec(["/opt/run", "psql", "--set", "ON_ERROR_STOP=1", "--file", "schema.sql"], package = directory("web")),
    files = [connection],
    env = client,
    after = ["db"],
)

service("web",
    run = exec(["/opt/run", "python3", "web.py"], package = directory("web")),
    files = [connection],
    env = client | {"KEY": secret("key")},
    replicas = 3,
    ports = {"http": dynamic()},
    health = http("/version", port = "http"),
    spread = [spread("node")],
    prefer = [prefer("site", "home")],
    after = [migrate],
)

# Unlike a replica of `web`, it is always on the node behind NAT.
service("reports",
    run = exec(["sh", "-c", "echo ready | tee reports; exec /opt/run busybox httpd -f -p $ICEFIELD_ADDRESS:$PORT_HTTP"]),
    files = [connection],
    env = client,
    ports = {"http": dynamic()},
    health = tcp("http"),
    require = {"site": "home"},
    update = rolling(healthy_for = "1s"),
)

service("assets",
    run = container("busybox:1", ["sh", "-c", "mkdir -p /tmp/assets; echo logo > /tmp/assets/logo; exec httpd -f -p 80 -h /tmp"], init = True),
    replicas = 2,
    ports = {"http": 80},
    health = tcp("http"),
    update = rolling(healthy_for = "1s"),
)

job("tick", run = exec(["true"]), schedule = cron("* * * * *"), retries = 3)

gateway("public", routes = [
    route("shop.test", to = "web"),
    route("shop.test/assets/*", to = "assets"),
    route("shop.test/reports", to = "reports"),
])
