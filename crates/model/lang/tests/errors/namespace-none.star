cluster("shop")
service("a", run = exec(["true"]), namespace = "team-a")
