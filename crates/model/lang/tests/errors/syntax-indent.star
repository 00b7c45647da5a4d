cluster("shop")
for i in range(3):
service("web", run = exec(["true"]))
