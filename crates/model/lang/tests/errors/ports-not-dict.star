cluster("shop")
service("web", run = exec(["true"]), ports = [8080])
service("api", run = exec(["true"]), ports = 8080)
