# valkey(): a persistent Valkey server, for clients of Valkey and Redis.

load("common.star", "data_volume", "declare", "host_of", "literal", "program", "reject_settings")

def valkey(name, image = "docker.io/valkey/valkey:8", package = None, size = None, backup = True, settings = {}, **options):
    """Declares a Valkey server. Returns a struct with `name`, `url`, `host`, `port` and `password`.

    Args:
        name: The service's name.
        image: An image with valkey-server and valkey-cli.
        package: A Nix package to run instead of the image.
        size: The size of the volume.
        backup: True, False, or a dict with arguments of backup().
        settings: Directives of valkey.conf, like {"maxmemory": "100mb"}.
        **options: Arguments of service().
    """
    reject_settings(settings, ["port", "dir", "requirepass", "dbfilename", "appendfilename", "appenddirname"])
    password = secret(name + "-password", generate = True)
    server = ["valkey-server", "$FILE_VALKEY_CONF", "--dir", "$VOLUME_DATA"]

    # With these, every acknowledged write is in the volume's files, so a backup needs no dump.
    settings = {"appendonly": "yes", "appendfsync": "always"} | settings
    for key, value in settings.items():
        server += ["--" + key, literal(str(value))]

    declare(name, dict(
        run = program(server, image, package),
        files = [file("/valkey.conf", content = template('requirepass "{{ secrets.%s_password }}"\n' % name.replace("-", "_")))],
        env = {"REDISCLI_AUTH": password},
        volumes = data_volume(size, backup),
        # The server loads either its append-only file or its snapshot, and would start empty or outdated from the other.
        store = store(replicas = [1], immutable = {"appendonly": str(settings["appendonly"])}),
        ports = {"valkey": 6379},
        memory = "256MiB",
        health = command(["valkey-cli", "-e", "ping"], interval = "5s", timeout = "5s", grace = "5m"),
    ), options)
    host = host_of(name)
    url = format_secret("redis://default:{}@%s:6379" % host, password)
    return struct(name = name, url = url, host = host, port = "6379", password = password)
