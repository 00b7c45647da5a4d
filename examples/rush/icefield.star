# Predictive autoscaling ahead of a daily peak. Start it with: icefield dev examples/rush
#
# A day lasts two minutes here. From the third one on, `web` is ready in time, and `plain` is not.

cluster("rush")
pool("node", count = 2, cpu = 2, memory = "2GiB")
telemetry(interval = "1s")

day = var("day", default = 120)

def shop(name, learn):
    service(
        name,
        # It takes five seconds to start, and rejects requests above ten per second.
        run = exec(["python3", "shop.py", "5"], package = directory(".")),
        replicas = auto(min = 2, max = 12, target = {"requests": 7}, scale_down_delay = "8s", day = "%ds" % day, learn = learn),
        cpu = "100m",
        memory = "64MiB",
        ports = {"http": dynamic()},
        health = tcp("http", interval = "200ms"),
        metrics = http("/metrics", port = "http"),
    )

shop("web", learn = True)
shop("plain", learn = False)

service(
    "visitors",
    run = exec(["python3", "visitors.py", str(day), "web", "plain"], package = directory(".")),
    uses = ["web", "plain"],
    cpu = "500m",
)
