cluster("shop")
service("web", run = exec(["true"]), env = {"A": "1" "B": "2"})
