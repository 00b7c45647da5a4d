# A web app that stores notes in PostgreSQL. docs/first-app.md walks through it.

cluster("notes")

for name in ["one", "two", "three"]:
    node(name, cpu = 2, memory = "2GiB")

# The volume pins the database to its node. It is backed up to another one every night.
service("db",
    run = exec(["sh", "$FILE_DB_SH"]),
    files = [file("db.sh", content = text_file("db.sh")), file("password", content = secret("db-password"))],
    volumes = {"data": volume(backup = True)},
    ports = {"sql": dynamic()},
    memory = "256MiB",
    health = tcp("sql"),
)

# psql, pg_dump and the PostgreSQL drivers of most languages find the database by this file and these variables.
connection = file("pg_service.conf", content = template(text_file("pg_service.conf")))
client = {"PGSERVICEFILE": "$FILE_PG_SERVICE_CONF", "PGSERVICE": "db"}

# Runs when the database is up, and again when the command changes.
tables = job("tables",
    run = exec(["psql", "--command", "CREATE TABLE IF NOT EXISTS notes (id serial PRIMARY KEY, text text NOT NULL)"]),
    files = [connection],
    env = client,
    after = ["db"],
)

service("web",
    run = exec(["python3", "$FILE_WEB_PY"]),
    files = [file("web.py", content = text_file("web.py")), connection],
    env = client,
    replicas = 3,
    ports = {"http": dynamic()},
    # The page depends on the database, so the liveness check only tests that the port accepts connections.
    health = http("/", port = "http"),
    liveness = tcp("http"),
    update = rolling(deadline = "20s"),
    spread = [spread("node")],
    after = [tables],
)
