# Four machines for quantum circuits. Start them with:  icefield dev examples/quantum

cluster("lab")

for name in ["a", "b", "c", "d"]:
    node(name, cpu = 2, memory = "1GiB")
