cluster("shop")
node("a", cpu = 4, memory = "8GiB", taints = ["gpu", "spot"])
service("a", run = exec(["true"]), tolerate = ["gpu", "spto"])
service("b", run = exec(["true"]), tolerate = ["maintenance"])
