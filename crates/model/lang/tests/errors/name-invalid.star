cluster("My Shop")
node("Metal_1", cpu = 4, memory = "8GiB")
service("-web", run = exec(["true"]))
