cluster("shop")
pool("a", count = 150000, cpu = 1, memory = "1GiB")
pool("b", count = 150000, cpu = 1, memory = "1GiB")
