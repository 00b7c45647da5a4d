# Two services that Nix builds and nodes run from their closures; docs/nix.md walks through it.
cluster("shop")

for name in ["node-a", "node-b"]:
    node(name, cpu = 2, memory = "1GiB")

for name in ["api", "web"]:
    service(name,
        run = nix(nix_file(name + ".nix"), [name, "$PORT_HTTP"]),
        replicas = 1,
        cpu = "50m", memory = "64MiB",
        ports = {"http": dynamic()},
        health = http("/", port = "http", interval = "200ms", grace = "10s"),
        update = rolling(healthy_for = "1s", deadline = "15s", rollback = True))
