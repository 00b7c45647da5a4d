# A large generated fleet: 10,000 nodes in ten zones, 200 services with 60,000 replicas.
#
#   icefield plan examples/fleet --offline | tail
#   icefield compile examples/fleet --target nix --out /tmp/fleet

cluster("fleet")

nodes = var("nodes", default = 10000)
services = var("services", default = 200)
replicas = var("replicas", default = 300)

base(
    "worker",
    image = "qcow2",
    packages = ["htop", "tcpdump"],
    time = ntp(["0.pool.ntp.org", "1.pool.ntp.org"]),
    nixos = {"networking.firewall.enable": True, "networking.firewall.allowedTCPPorts": [22]},
)

zones = ["z%d" % number for number in range(10)]

for at, zone in enumerate(zones):
    # Every third zone has faster disks.
    pool(
        zone,
        count = (nodes + at) // len(zones),
        base = "worker",
        cpu = 16,
        memory = "64GiB",
        reserve = {"cpu": "500m", "memory": "1GiB"},
        labels = {"zone": zone, "disk": "ssd" if at % 3 == 0 else "hdd"},
    )

def sizes(number):
    """A typical mix of services: many small ones, some large."""
    return [("250m", "256MiB"), ("500m", "1GiB"), ("1", "2GiB"), ("2", "4GiB")][number % 4]

for number in range(services):
    cpu, memory = sizes(number)

    # These preempt the others when capacity runs out.
    gold = number % 10 == 0
    service(
        "service-%d" % number,
        run = nix("hello", ["hello", "--greeting", "service %d on port $PORT_HTTP" % number]),
        replicas = replicas,
        cpu = cpu,
        memory = memory,
        ports = {"http": dynamic()},
        env = {"TIER": "gold" if gold else "standard"},
        require = {"disk": "ssd"} if gold else {},
        priority = 10 if gold else 0,
        spread = [spread("zone"), spread("node", max = 1)],
        health = tcp("http"),
    )
