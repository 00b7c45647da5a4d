cluster("shop")
service("web",
    run = exec(["true"]),
    replicas = "six",
    memory = ["1GiB"],
    update = rolling(rollback = "yes"),
)
service("api", run = exec(["true"]), replicas = "6", cpu = True)
service("db", run = exec(["true"]), replicas = 2.5)
