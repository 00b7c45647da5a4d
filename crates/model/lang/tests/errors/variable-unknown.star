cluster("shop")
command_line = ["python3", "-m", "http.server", "$PORT_HTPP"]
service("web", run = exec(command_line), ports = {"http": dynamic()})
service("api",
    run = exec(["api", "--port", "${PORT_HTTP}", "--price", "5$"]),
    ports = {"http": dynamic()},
    env = {"URL": "http://$ICEFIELD_ADRESS:$PORT_HTTP/", "GREETING": "hello"},
)
