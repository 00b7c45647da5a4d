# A service that runs only on nodes with an accurate clock; see docs/time.md.

cluster("time")

# A USB receiver has no PPS signal, so it is only accurate to tenths of a second.
base("antenna", unmanaged = True, time = gps(device = "/dev/ttyACM0", serve_ntp = ["10.0.0.0/8"]))

node("roof", base = "antenna", cpu = 2, memory = "2GiB")
node("cellar", cpu = 2, memory = "2GiB")

service("stamp",
    run = exec(["sh", "-c", "while sleep 1; do date -u +%T.%3N; done"]),
    require = {"clock": at_most("2s")},
)
