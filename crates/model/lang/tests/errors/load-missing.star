load("lbi.star", "web_service")
load("/etc/lib.star", "a")
load("../lib.star", "b")
cluster("shop")
web_service("web")
a("x")
# file: lib.star
def web_service(name):
    service(name, run = exec(["true"]))
