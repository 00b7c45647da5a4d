cluster("shop")
service("web",
    run = exec(["true"]),
    replicas = -1,
    ports = {"http": 80800, "admin": fixed(0)},
    prefer = [prefer("node", "a", weight = 1000)],
    spread = [spread("node", max = 0)],
)
pool("p", count = 99999999999999999999999, cpu = 1, memory = "1GiB")
