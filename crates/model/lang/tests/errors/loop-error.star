cluster("shop")
for i in range(100):
    service("web_%d" % i, run = exec(["true"]), replica = 3)
