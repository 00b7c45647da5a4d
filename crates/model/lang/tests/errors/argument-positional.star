cluster("shop")
service("web", exec(["true"]), 3)
dynamic(8080)
service("api", run = exec(["python3", "api.py"], "extra"), name = "api")
