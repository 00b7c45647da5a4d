# Four machines for quantum circuits. Start them with:  icefield dev examples/quantum
# `icefield quantum` needs the add-on icefield-quantum; see docs/quantum.md.

cluster("lab")

for name in ["a", "b", "c", "d"]:
    node(name, cpu = 2, memory = "1GiB")
