cluster("shop")
service("web",
    run = exec(["true"]),
    env = {"A": "$PORT_HTTP", "B": "x", "C": "${PORT_HTTP}"},
)
