cluster("shop")
service("database", run = exec(["true"]))
service("web", run = exec(["true"]), uses = ["databse"])
