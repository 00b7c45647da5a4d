cluster("shop")
node("a", cpu = 4, memory = "8GiB")
service("a", run = exec(["true"]), tolerate = ["gpu"], resources = {"gpu": 1})
