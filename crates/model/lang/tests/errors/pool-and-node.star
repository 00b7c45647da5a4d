cluster("shop")
pool("workers", count = 3, cpu = 1, memory = "1GiB")
node("workers-2", cpu = 1, memory = "1GiB")
