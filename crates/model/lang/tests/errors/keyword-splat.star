cluster("shop")
common = {"replica": 3, "cpu": "1 core"}
service("web", run = exec(["true"]), **common)
node(*["a", 4], **{"memory": "1GiB"})
