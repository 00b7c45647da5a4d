cluster("shop")
for i in range(12):
    service("s%d" % i, run = exec(["true"]), keep_with = ["s%d" % ((i + 1) % 12)])
