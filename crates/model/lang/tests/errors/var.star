# given: replicas=many
# given: zoen=b
# given: debug=maybe
cluster("shop")
zone = var("zone", default = "a")
size = var("size")
service("web", run = exec(["true"]), replicas = var("replicas", default = 3))
debug = var("debug", default = False)
