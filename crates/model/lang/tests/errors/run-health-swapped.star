cluster("shop")
service("web",
    run = command(["true"]),
    health = exec(["true"]),
    ports = {"http": dynamic()},
)
