cluster("shop")
service("web",
    run = exec(["true"]),
    ports = {"http": dynamic()},
    health = http("/", port = "htpp"),
)
web_health = http("healthz", port = "http", interval = "1ms")
service("api", run = exec(["true"]), ports = {"http": dynamic()}, health = web_health)
service("db", run = exec(["true"]), health = tcp("db", timeout = 0))
