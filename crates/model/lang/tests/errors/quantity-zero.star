cluster("shop")
node("a", cpu = 0, memory = 0)
service("web", run = exec(["true"]), memory = 0)
