cluster("shop")
service("web", run = exec(["serve"]), ports = {"http": dynamic()},
    files = [
        file("/etc/app.toml", content = "x"),
        file("../up", content = "x", mode = "rwx"),
        file("a.b", content = 8),
        file("ok", content = template("x"), reload = "HUP"),
    ])
service("api", run = exec(["serve"]), files = [
    file("/etc/app.toml", content = "x"),
    file("a.b", content = "x"),
    file("a-b", content = "x"),
    file("a-b/c", content = "x"),
])
