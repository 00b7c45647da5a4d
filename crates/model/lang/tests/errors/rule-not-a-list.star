cluster("shop")
service("web",
    run = exec(["true"]),
    prefer = prefer("node", "a"),
    spread = "node",
    uses = "db",
    layout = "packt",
)
