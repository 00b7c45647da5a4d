cluster("shop")
service("web", run = exec(["serve", "--password", "$PASSWORD"]), env = {"PASSWORD": secret("db"), "A=B": secret("x")})
service("api", run = exec(["serve"]), env = {"KEY": secret("Not A Name"), "PORT": 8080})
