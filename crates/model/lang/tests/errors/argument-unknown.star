cluster("shop")
service("web",
    run = exec(["true"]),
    replica = 3,
    colour = "blue",
)
