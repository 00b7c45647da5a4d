cluster("shop")
for i in range(12):
    service("s%d" % i, run = exec(["true"]), affinity = ["s%d" % ((i + 1) % 12)])
