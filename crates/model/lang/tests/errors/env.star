cluster("shop")
service("web", run = exec(["true"]), env = {"PORT": 8080, "DEBUG": True, "A-B": "c", "ICEFIELD_NODE": "x"})
