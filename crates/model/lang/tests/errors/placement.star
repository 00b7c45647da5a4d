cluster("shop")
node("a", cpu = 4, memory = "8GiB", resources = {"gpu": 2})
placement(
    transient = "gpu",
    balance = [
        balance("cpu", "memory", 2.5, weight = -5),
        balance("cpu", "cpu", 1),
        balance("gpu", "memory", "0B"),
        balance("cpu", "gpu", "1GiB"),
        balance("gpu", "cpu", "500m"),
        balance("gpu", "cpu", "500m", weight = 20000),
        balance("gpus", "cpu", "500m"),
    ],
    soft_reserve = {"memory": -1, "cpu": float("nan")},
)
placement()
