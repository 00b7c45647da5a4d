cluster("shop")
base("std", packages = ["htop"])
node("a", base = "sdt", cpu = 1, memory = "1GiB")
pool("p", count = 2, base = "gpu", cpu = 1, memory = "1GiB")
