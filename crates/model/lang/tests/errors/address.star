cluster("shop")
node("a", address = "http://10.0.0.1/", cpu = 1, memory = "1GiB")
node("b", address = "10.0.0.1:22", cpu = 1, memory = "1GiB")
node("c", address = 10, cpu = 1, memory = "1GiB", system = "linux")
