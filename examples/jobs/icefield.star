# A database, a migration that runs once it is ready, a service that waits for both, and a nightly cron job.
cluster("jobs")

for name in ["a", "b"]:
    node(name, cpu = 2, memory = "2GiB")

service("db",
    run = exec(["python3", "-m", "http.server", "$PORT_SQL", "--bind", "$ICEFIELD_ADDRESS", "--directory", "$VOLUME_DATA"]),
    ports = {"sql": dynamic()},
    volumes = {"data": volume()},
    health = tcp("sql"),
)

migrate = job("migrate",
    run = exec(["sh", "-c", "echo migrating to version $VERSION; sleep 1; echo done"]),
    env = {"VERSION": var("version", default = "1")},
    after = ["db"],
    retries = 2,
    deadline = "10m",
)

service("web",
    run = exec(["python3", "-m", "http.server", "$PORT_HTTP", "--bind", "$ICEFIELD_ADDRESS"]),
    replicas = 2,
    ports = {"http": dynamic()},
    health = http("/", port = "http"),
    after = [migrate],
)

job("report",
    run = exec(["sh", "-c", "echo all is well"]),
    schedule = cron("0 3 * * *", timezone = "Europe/Berlin"),
)
