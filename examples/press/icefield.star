# A controller and a press on one switch. Three flows get windows that no other frame may use; see docs/time.md.
#
#     icefield plan --offline examples/press
#     icefield compile examples/press --target systemd --out press

cluster("press")

# The switch is the grandmaster.
base("cell", image = "raw", time = ptp(interface = "eth1", gptp = True, accuracy = "5us"))
node("plc", base = "cell", cpu = 2, memory = "2GiB")
node("press", base = "cell", cpu = 2, memory = "2GiB")

switch("hall", ports = ["swp1", "swp2", "swp3", "swp4"])
link("plc:eth1", "hall:swp1")

# This interface has no gates, so the sender gives each frame a launch time.
link("press:eth1", "hall:swp2", shaper = "launch-time")

# Kernels without real-time scheduling open their gates late. With offload = True, microseconds would do.
tsn(precision = "50us", jitter = "1ms")

flow("control", source = "plc", to = "press", every = "10ms", bytes = 200, deadline = "2ms")
flow("guard", source = "plc", to = "press", every = "10ms", bytes = 32, deadline = "2ms")
flow("position", source = "press", to = "plc", every = "10ms", bytes = 1000, deadline = "2ms")
