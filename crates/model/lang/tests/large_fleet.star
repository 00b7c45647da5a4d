cluster("fleet")
base("std", packages = ["htop"])
for i in range(10000):
    node("n%d" % i,
        address = "10.%d.%d.%d" % (i // 65536, i // 256 % 256, i % 256),
        cpu = 32, memory = "128GiB", base = "std",
        labels = {"zone": "z%d" % (i % 8), "rack": "r%d" % (i // 40), "disk": "ssd" if i % 4 else "hdd"},
    )
def web(i):
    service("web-%d" % i,
        run = exec(["python3", "-m", "http.server", "$PORT_HTTP"]),
        replicas = 300, cpu = "500m", memory = "256MiB",
        ports = {"http": dynamic()},
        require = {"disk": ["ssd", "hdd"]},
        prefer = [prefer("zone", "z%d" % (i % 8), weight = 10)],
        spread = [spread("zone"), spread("node", max = 2)],
        health = http("/", port = "http", interval = "2s"),
        update = rolling(max_unavailable = 5, healthy_for = "5s"),
        env = {"INDEX": str(i)},
    )
for i in range(200):
    web(i)
