cluster("shop")
def web(name, count = 1):
    service(name, run = exec(["true"]), replicas = count)
web("a", cuont = 3)
web()
web("b", 1, 2)
