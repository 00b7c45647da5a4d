# s3_store(): an object store with the S3 API, by SeaweedFS.

load("common.star", "data_volume", "declare", "host_of", "password_of", "program")

# An access key has only one secret key, so each version has an access key of its own. "admin" has the newest.
_KEYS = r"""{%% for each in %s %%}{%% set quoted = "'" ~ each.value | replace("'", "'\\''") ~ "'" %%}admin-v{{ each.version }} {{ quoted }}
{%% if loop.last %%}admin {{ quoted }}{%% endif %%}{%% endfor %%}
"""

def s3_store(name, bucket = "data", image = "docker.io/chrislusf/seaweedfs:4.18", package = None, size = None, backup = True, **options):
    """Declares an S3 store. Returns a struct with `name`, `url`, `bucket`, `access_key`, `secret_key`, and `env` for AWS's SDKs.

    Args:
        name: The service's name.
        bucket: A bucket to create. It cannot change later, but clients can create more.
        image: An image with weed, a shell and coreutils.
        package: A Nix package with the same, to run instead of the image.
        size: The size of the volume.
        backup: True, False, or a dict with arguments of backup().
        **options: Arguments of service().
    """
    if len(bucket) < 3 or len(bucket) > 63 or bucket.strip("abcdefghijklmnopqrstuvwxyz0123456789-") or bucket.strip("-") != bucket:
        fail("invalid bucket name %r: use 3 to 63 of a-z, 0-9 and '-'" % bucket)
    password = password_of(name)
    access_key = "admin-v" + password.version
    secret_key = password.secret
    declare(name, dict(
        run = program(["sh", "$FILE_S3_SH", "serve"], image, package),
        files = [
            file("/s3.sh", content = text_file("s3.sh")),
            file("/keys", content = template(_KEYS % password.versions)),
        ],
        env = {"BUCKET": bucket},
        volumes = data_volume(size, backup),
        store = store(replicas = [1], immutable = {"bucket": bucket}),
        ports = {"s3": 8333},
        memory = "512MiB",
        liveness = http("/healthz", port = "s3", interval = "10s", timeout = "10s", threshold = 6, grace = "5m"),
        # This fails while new keys are installed, and the old ones still work then.
        health = command(["sh", "$FILE_S3_SH", "check"], interval = "5s", timeout = "10s", threshold = 60, grace = "5m"),
        stop_grace = "30s",
    ), options)
    url = "http://%s:8333" % host_of(name)
    env = {"AWS_ACCESS_KEY_ID": access_key, "AWS_SECRET_ACCESS_KEY": secret_key, "AWS_ENDPOINT_URL_S3": url, "AWS_REGION": "us-east-1"}
    return struct(name = name, url = url, bucket = bucket, access_key = access_key, secret_key = secret_key, env = env)
