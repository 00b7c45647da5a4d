cluster("shop")
namespace("team-a", replicas = 100, cpu = 20, memory = "40GiB", resources = {"gpu": 2})
placement(
    transient = ["disk"],
    balance = [balance("cpu", "memory", "2GiB", weight = 5), balance("gpu", needs = "cpu", amount = "500m")],
    soft_reserve = {"memory": 3},
)

node("metal-1", cpu = 16, memory = "64GiB",
    resources = {"gpu": 4, "disk": "1TiB"},
    reserve = {"cpu": "500m", "memory": "512MiB", "disk": "10GiB"},
    taints = ["gpu"],
    labels = {"zone": "a", "generation": "5", "disk": "ssd"},
)
pool("workers", count = 3, cpu = 4, memory = "8GiB", resources = {"disk": "100GiB"}, labels = {"zone": "b"})

service("db", run = exec(["true"]), volumes = {"data": volume(size = "10GiB"), "log": "1GiB", "tmp": volume()})
service("log", run = exec(["true"]), daemon = True, tolerate = ["gpu"])
service("batch", run = exec(["true"]), replicas = 5, priority = -10, layout = "any", anti_affinity = ["batch"])
service("ml",
    run = exec(["true"]),
    replicas = 3,
    resources = {"gpu": 1},
    namespace = "team-a",
    priority = 10,
    require = {
        "disk": ["ssd", "nvme"],
        "zone": not_in(["c"]),
        "generation": between(3, 7),
        "node": exists(),
        "old": absent(),
    },
    spread = [spread("zone", max = 3, max_skew = 2, min_domains = 1, weight = 50)],
    affinity = ["log", near("db", "zone")],
    anti_affinity = [near("batch")],
    tolerate = ["gpu"],
    move_cost = 5,
)
service("old", run = exec(["true"]), require = {"generation": at_most(7)})
service("new", run = exec(["true"]), require = {"generation": at_least(8)})
