cluster("shop")
service("web",
    run = exec(["true"],
    replicas = 3,
)
