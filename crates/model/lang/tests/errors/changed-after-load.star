load("lib.star", "common")
cluster("shop")
common["replicas"] = 4
service("web", run = exec(["true"]), **common)
# file: lib.star
common = {"replicas": 3}
