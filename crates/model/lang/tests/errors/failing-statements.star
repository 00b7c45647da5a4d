cluster("shop")
total = 1 + "a"
zone = ["a", "b"][2]
settings = struct(size = 3)
size = settings.sise
where = {"a": 1}["b"]
count = int("six")
service("web", run = exec(["true"]), replicas = size, require = {"zone": zone})
service("api", run = exec(["true"]), replica = 2)
