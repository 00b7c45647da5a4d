cluster("shop")
def web(name)
    service(name, run = exec(["true"]))
