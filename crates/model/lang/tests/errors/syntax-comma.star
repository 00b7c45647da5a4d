cluster("shop")
service("web"
    run = exec(["true"]),
)
