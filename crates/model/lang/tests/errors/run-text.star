cluster("shop")
service("web", run = "python3 -m http.server")
service("api", run = ["python3", "api.py"])
service("job", run = exec("python3 job.py"))
