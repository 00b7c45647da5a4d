cluster("shop")
node("a", cpu = 1, memory = "1GiB", ports = "20000:30000")
node("b", cpu = 1, memory = "1GiB", ports = 20000)
