load("fleet.star", "nodes")
cluster("shop")
nodes(3)
node("a", cpu = 1, memory = "1GiB", base = "std")
servce("db", run = exec(["true"]))
service("web",
    run = exec(["true"]),
    uses = ["db"],
    require = {"disk": "ssd"},
    update = rolling(healthy_for = "2m", deadline = "1m"),
)
