cluster("shop")
for i in range(10 * 1000 * 1000 * 1000):
    service("web-%d" % i, run = exec(["true"]))
