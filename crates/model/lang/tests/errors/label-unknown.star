cluster("shop")
node("a", cpu = 1, memory = "1GiB", labels = {"disk": "ssd", "zone": "a"})
service("web",
    run = exec(["true"]),
    require = {"dsik": "ssd"},
    prefer = [prefer("zoen", "a")],
    spread = [spread("rack"), spread("zone"), spread("zone")],
)
