load("lib.star", "web_servce", "_hidden", "nothing_like_it")
cluster("shop")
web_servce("web", replica = 3)
# file: lib.star
def web_service(name):
    service(name, run = exec(["true"]))
def _hidden():
    pass
