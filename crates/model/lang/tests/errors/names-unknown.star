cluster("shop")
servce("web", run = exec(["true"]), replicas = replcas)
replicas = 3
debug = true
nothing = null
service("api", run = exec(["true"]), replicas = undefined_thing + 1)
