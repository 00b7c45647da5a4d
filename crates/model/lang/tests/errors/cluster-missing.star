node("a", cpu = 4, memory = "8GiB")
service("web", run = exec(["true"]))
