cluster("shop")
for i in range(1000000000):
    pass
service("web", run = exec(["true"]))
