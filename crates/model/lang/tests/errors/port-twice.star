cluster("shop")
service("web", run = exec(["true"]), ports = {"http": 8080, "admin": fixed(8080)})
