# Two NixOS modules as services, each in a NixOS container; docs/nixos.md explains them.
cluster("shop")

node("node-a", cpu = 2, memory = "4GiB")
node("node-b", cpu = 2, memory = "4GiB")

# Its root file system is on a volume.
service("forge",
    run = nixos([nix_file("forge.nix")], publish = {"http": 3000}),
    memory = "1GiB",
    ports = {"http": 3000},
    health = http("/api/healthz", port = "http"))

# Stateless, so its replicas can fail over.
service("web",
    run = nixos([nix_file("web.nix")], publish = {"http": dynamic()}, ephemeral = True),
    replicas = 2,
    ports = {"http": 80})
