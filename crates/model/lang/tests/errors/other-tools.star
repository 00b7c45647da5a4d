cluster("shop")
node("n1", cpu = 2, memory = "2GiB")
service("web", run = container("nginx"), depends_on = ["db"], environment = {"A": "b"}, ports = ["8080:80"])
service("api", run = exec(["python3 app.py"]))
