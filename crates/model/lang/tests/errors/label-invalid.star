cluster("shop")
node("a", cpu = 1, memory = "1GiB", labels = {"my zone": "a", "rack": 7})
node("b", cpu = 1, memory = "1GiB", labels = {"node": "b", "zone": "far away"})
