cluster("shop")
node("a", cpu = 4, memory = "8GiB", resources = {"gpu": 2})
placement(
    balance = [
        balance("cpu", "cpu", 1),
        balance("gpu", "memory", "0B"),
        balance("cpu", "gpu", "1GiB"),
        balance("gpu", "cpu", "500m"),
        balance("gpu", "cpu", 1),
        balance("gpus", "cpu", "500m"),
    ],
    soft_reserve = {"gppu": 1},
)
