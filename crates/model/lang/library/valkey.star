# valkey(): a persistent Valkey server, for clients of Valkey and Redis.

load("common.star", "data_volume", "declare", "host_of", "literal", "password_of", "program", "reject_settings")

# The ACL rules that add the operator's password and those of the clients.
_PASSWORDS = r"""{%% for value in [secrets.%s_admin] + %s | map(attribute = "value") | list -%%}
">{{ value | replace("\\", "\\\\") | replace('"', '\\"') | replace("\n", "\\n") }}" {%% endfor %%}"""

_CHECK = 'reply=$(valkey-cli < "$FILE_CHECK"); echo "$reply" >&2; case $reply in OK*PONG) ;; *) exit 1 ;; esac'

def valkey(name, image = "docker.io/valkey/valkey:8", package = None, size = None, backup = True, settings = {}, **options):
    """Declares a Valkey server. Returns a struct with `name`, `url`, `host`, `port` and `password`.

    Args:
        name: The service's name.
        image: An image with valkey-server, valkey-cli and a shell.
        package: A Nix package to run instead of the image.
        size: The size of the volume.
        backup: True, False, or a dict with arguments of backup().
        settings: Directives of valkey.conf, like {"maxmemory": "100mb"}.
        **options: Arguments of service().
    """
    reject_settings(settings, ["port", "dir", "requirepass", "aclfile", "dbfilename", "appendfilename", "appenddirname"])
    password = password_of(name)
    passwords = _PASSWORDS % (name.replace("-", "_"), password.versions)
    server = ["valkey-server", "$FILE_VALKEY_CONF", "--dir", "$VOLUME_DATA"]

    # With these, every acknowledged write is in the volume's files, so a backup needs no dump.
    settings = {"appendonly": "yes", "appendfsync": "always"} | settings
    for key, value in settings.items():
        server += ["--" + key, literal(str(value))]

    declare(name, dict(
        run = program(server, image, package),
        files = [
            file("/valkey.conf", content = template("user default on allkeys allchannels allcommands %s\n" % passwords)),
            # Clients get a new password once the health check has passed with it.
            file("/check", content = template("ACL SETUSER default resetpass %s\nPING\n" % passwords)),
        ],
        env = {"REDISCLI_AUTH": secret(name + "-admin", generate = True)},
        volumes = data_volume(size, backup),
        # The server loads either its append-only file or its snapshot, and would start empty or outdated from the other.
        store = store(replicas = [1], immutable = {"appendonly": str(settings["appendonly"])}),
        ports = {"valkey": 6379},
        memory = "256MiB",
        health = command(["sh", "-c", literal(_CHECK)], interval = "5s", timeout = "5s", grace = "5m"),
    ), options)
    host = host_of(name)
    url = format_secret("redis://default:{}@%s:6379" % host, password.secret)
    return struct(name = name, url = url, host = host, port = "6379", password = password.secret)
