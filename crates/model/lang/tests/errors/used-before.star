cluster("shop")
service("web", run = exec(["true"]), replicas = count)
count = 3
def later():
    print(size)
    size = 3
later()
