# A service that runs only where the time is good; see docs/time.md.

cluster("time")

# A receiver on USB has no pulse per second, so it is good for tenths of a second.
base("antenna", unmanaged = True, time = gps(device = "/dev/ttyACM0", serve_ntp = ["10.0.0.0/8"]))

node("roof", base = "antenna", cpu = 2, memory = "2GiB")
node("cellar", cpu = 2, memory = "2GiB")

service("stamp",
    run = exec(["sh", "-c", "while sleep 1; do date -u +%T.%3N; done"]),
    require = {"clock": at_most("2s")},
)
