cluster("shop")
service("db", run = exec(["serve"]), ports = {"pg": dynamic()})
service("web", run = exec(["serve"]), ports = {"http": dynamic()}, env = {"MODE": "x", "KEY": secret("key")}, files = [
    file("one", content = template("port = {{ ports.htp }}\n")),
    file("two", content = template("{% for peer in endpoints.dbs.pg %}{{ peer }}{% endfor %}")),
    file("three", content = template("{{ endpoints.db.pgg }}")),
    file("four", content = template("a\n{{ secrts.key }}")),
    file("five", content = template("{% for x in %}")),
    file("six", content = template("{{ env.KEY }}")),
    file("seven", content = template("{{ endpoints.db.pg | nosuchfilter }}")),
    file("eight", content = template("{{ endpoints.db.pg[0].address }}")),
])
