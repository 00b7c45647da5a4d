cluster("shop")
service("web", run = exec(["true"]), ports = {"HTTP": dynamic(), 80: dynamic(), "admin": "8080"})
