# icefield.star
cluster("shop")

base("std",
    packages = ["htop"],
    time = ntp(["0.pool.ntp.org"]),
    nixos = {"networking.firewall.allowedTCPPorts": [22]},
    modules = [nix_file("base.nix")],
)

node("metal-1", address = "10.0.0.11", cpu = 16, memory = "64GiB", labels = {"zone": "a", "disk": "ssd"})
pool("workers", count = 20, base = "std", cpu = 4, memory = "8GiB", labels = {"zone": "b"})

service("web",
    run = exec(["python3", "-m", "http.server", "$PORT_HTTP"]),
    replicas = 6,
    cpu = "500m", memory = "256MiB",
    ports = {"http": dynamic()},
    require = {"disk": "ssd"},                      # hard
    prefer = [prefer("zone", "a", weight = 10)],    # soft
    spread = [spread("zone"), spread("node", max = 1)],
    health = http("/", port = "http", interval = "2s"),
    update = rolling(max_unavailable = 1, healthy_for = "5s", rollback = True),
    env = {"GREETING": "hello"},
)
# file: base.nix
{ pkgs, ... }: { environment.systemPackages = [ pkgs.git ]; }
