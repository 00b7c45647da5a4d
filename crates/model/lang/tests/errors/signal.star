cluster("shop")

service("web", run = exec(["web"]), stop = "QUIT")
service("api", run = exec(["api"]), stop = signal("KILL"))
service("db", run = exec(["db"]), stop = signal("INT", to = "first"))
service("edge", run = exec(["edge"]), files = [
    file("a", content = "", reload = signal("TERM")),
    file("b", content = "", reload = signal("HUP", to = "all")),
])
service("quoted", run = exec(["serve"]), update = "rolling")
service("long", run = exec(["serve"]), stop = signal("SIGINT"), memory = "512M")
