# postgres(): a PostgreSQL server, or three with automatic failover.

load("common.star", "data_volume", "declare", "host_of", "literal", "password_of", "program", "reject_settings")

_IMAGE = "docker.io/library/postgres:17-bookworm"

# Patroni has no official image.
_PATRONI_DOCKERFILE = """FROM %s
RUN apt-get update && apt-get install -y --no-install-recommends etcd-server openssl patroni python3-etcd && rm -r /var/lib/apt/lists/*
"""

_RESERVED_SETTINGS = ["port", "listen_addresses", "unix_socket_directories", "data_directory", "synchronous_standby_names", "primary_conninfo", "archive_mode", "archive_command", "archive_library"]

# Patroni replaces a lower value by its own default.
_PATRONI_MINIMA = {"max_connections": 25, "max_locks_per_transaction": 32, "max_replication_slots": 4, "max_wal_senders": 3, "max_worker_processes": 2}

_HBA = """local all all trust
local replication all trust
host all all all scram-sha-256
host replication all all scram-sha-256
"""

def postgres(name, replicas = 1, database = "app", image = None, package = None, size = None, backup = True, settings = {}, idle = None, upgrade_from = None, **options):
    """Declares a PostgreSQL service. Returns a struct with `name`, `url`, `host`, `port`, `user`, `password` and `database`.

    Args:
        name: The service's name.
        replicas: 1, or 3 for a primary and two standbys on different nodes, with synchronous replication.
        database: The name of the application's database, and of the role that owns it. It cannot change later.
        image: An image with PostgreSQL 15 or newer, a shell and coreutils; for 3 replicas also Patroni, etcd, Python and OpenSSL 3,
            which are added to the official one.
        package: A Nix package with the same, to run instead of the image.
        size: The size of each replica's volume.
        backup: True, False, or a dict with arguments of backup().
        settings: Parameters of postgresql.conf, like {"shared_buffers": "1GB"}.
        idle: A time like "15m". The server then stops when nothing that `uses` it runs, and starts again on demand.
        upgrade_from: The image of an earlier major version. Data of that version is converted, and kept.
        **options: Arguments of service().
    """
    if replicas not in [1, 3]:
        fail("postgres() needs replicas = 1 or 3, not %r; `icefield service scale %s 0` stops it" % (replicas, name))
    reject_settings(settings, _RESERVED_SETTINGS)
    if settings.get("wal_level") == "minimal":
        fail("backups and standbys need more than wal_level = minimal")
    for key, least in _PATRONI_MINIMA.items():
        value = str(settings.get(key, least))
        if replicas == 3 and (not value.isdigit() or int(value) < least):
            fail("three replicas need %s = %d or more" % (key, least))
    image = image or _IMAGE
    version = None if package else _official_version(image)
    if idle and replicas != 1:
        fail("postgres() with idle needs replicas = 1")
    if upgrade_from and replicas != 1:
        fail("postgres() with upgrade_from needs replicas = 1; once it is upgraded, remove upgrade_from and set replicas = 3 again")
    if database in ["", "postgres"] or len(database) > 50 or database.strip("abcdefghijklmnopqrstuvwxyz0123456789_"):
        fail("invalid database name %r: use up to 50 of a-z, 0-9 and '_', and another name than \"postgres\"" % database)
    password = password_of(name)
    settings = {"hba_file": "/etc/pg_hba.conf", "unix_socket_directories": "/tmp"} | settings
    if backup != False:
        archive = {"archive_mode": "always", "archive_command": "sh \"$FILE_POSTGRES_SH\" archive %p", "archive_timeout": "1min"}
        settings = archive | settings
    base_backup = dump(["sh", "$FILE_POSTGRES_SH", "backup"], format = "postgres")
    common = dict(
        replicas = auto(min = 0, idle = idle) if idle else replicas,
        files = [
            file("/postgres.sh", content = text_file("postgres.sh")),
            file("/etc/pg_hba.conf", content = _HBA),
            file("/passwords.json", content = template("{{ %s | tojson }}" % password.versions)),
            # PostgreSQL needs a name for its user, which not every image has under this ID.
            file("/etc/passwd", content = "root:x:0:0::/:/bin/sh\npostgres:x:999:999::/tmp:/bin/sh\n"),
        ],
        env = {"PGDATA": "$VOLUME_DATA/pgdata", "PGHOST": "/tmp", "APP_DATABASE": database},
        volumes = data_volume(size, backup, dump = base_backup),
        store = store(replicas = [replicas], immutable = {"database": database} | ({"major version": version} if version and not upgrade_from else {})),
        ports = {"sql": 5432},
        memory = "512MiB",
        # A "fast" shutdown, which does not wait for clients.
        stop = signal("INT", to = "main"),
        stop_grace = "1m",
        # Clients have no other server to turn to before this one has stopped.
        drain = "0s",
    )
    if version and replicas == 3:
        if "alpine" in image:
            fail("three replicas need a Debian variant of the official image, to which Patroni is added, or an image that has Patroni")
        image = dockerfile(text = _PATRONI_DOCKERFILE % image)
    own = _single(image, package, settings, upgrade_from, common["env"]) if replicas == 1 else _replicated(name, image, package, settings, common)
    declare(name, common | own, options)
    host = host_of(name)

    # A role has only one password, so each version has a role of its own, which acts as the owner of the database.
    user = "%s_v%s" % (database, password.version)
    url = format_secret("postgresql://%s:{}@%s:5432/%s" % (user, host, database), password.secret)
    return struct(name = name, url = url, host = host, port = "5432", user = user, password = password.secret, database = database)

def _official_version(image):
    """Returns the major version in a reference like "postgres:17.2-bookworm", and None for any other image."""
    if type(image) != "string":
        return None
    repository, _, tag = image.partition("@")[0].rpartition(":")
    major = tag.replace("-", ".").split(".")[0]
    return major if repository in ["postgres", "docker.io/postgres", "docker.io/library/postgres"] and major.isdigit() else None

def _single(image, package, settings, upgrade_from, env):
    flags = [literal("--%s=%s" % setting) for setting in settings.items()]
    steps = []
    if upgrade_from:
        steps = [task("dump", program(["sh", "$FILE_POSTGRES_SH", "dump_old_version"] + flags, upgrade_from, None), env = env)]
    return dict(
        run = _script(["single"] + flags, image, package, init_steps = steps),
        # Clients have no other replica to turn to, so checks that time out on a busy machine must not cut them off at once.
        health = command(["sh", "$FILE_POSTGRES_SH", "check"], interval = "5s", timeout = "5s", threshold = 12, grace = "24h" if steps else "5m"),
    )

def _replicated(name, image, package, settings, common):
    return dict(
        run = _script(["member"], image, package),
        files = common["files"] + [
            file("/patroni_member.py", content = text_file("patroni_member.py")),
            # With a line for each setting, a plan shows which has changed.
            file("/settings.json", content = json.encode(settings).replace(",\"", ",\n\"")),
        ],
        env = common["env"] | {
            "CLUSTER_PASSWORD": secret(name + "-cluster", generate = True),
            "PATRONICTL_CONFIG_FILE": "/tmp/patroni.json",
        },
        ports = common["ports"] | {"status": 8009},
        memory = "768MiB",
        spread = [spread("node", max = 1)],
        health = http("/ready", port = "status", interval = "2s", timeout = "10s", threshold = 3, grace = "5m"),
        active = http("/primary", port = "status", interval = "500ms", timeout = "5s", threshold = 4),
        # Patroni needs a few cycles to choose the next synchronous standby.
        update = rolling(max_unavailable = 1, healthy_for = "10s"),
    )

def _script(arguments, image, package, **options):
    # A Nix closure has no /bin/sh, which initdb needs. The script creates it.
    return program(["sh", "$FILE_POSTGRES_SH"] + arguments, image, package, shm_size = "256MiB", tmpfs = ["/bin"] if package else [], **options)
