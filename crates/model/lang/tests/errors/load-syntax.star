load("lib.star", "web_service")
cluster("shop")
web_service("web", replica = 1)
# file: lib.star
def web_service(name):
    service(name, run = exec(["true"])
