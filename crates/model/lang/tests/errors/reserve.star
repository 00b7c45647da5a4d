cluster("shop")
node("a", cpu = 4, memory = "8GiB", resources = {"gpu": 4, "disk": "1TiB"},
    reserve = {"cpu": 5, "memory": "16GiB", "gpu": 5, "disk": 10, "dsk": "1GiB"},
    taints = ["no batch"],
)
pool("b", count = 3, cpu = 2, memory = "4GiB", reserve = {"cpu": "half", "gpu": 1})
