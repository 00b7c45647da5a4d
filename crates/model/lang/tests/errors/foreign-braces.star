cluster("braces")
service("go", run = exec(["true"]), files = [file("a.tpl", content = template("name: {{ .Values.name }}"))])
service("vue", run = exec(["true"]), files = [file("a.html", content = template("<p>{{ greeting }}</p>"))])
service("right", run = exec(["true"]), files = [file("a.html", content = template("{% raw %}<p>{{ greeting }}</p>{% endraw %}"))])
