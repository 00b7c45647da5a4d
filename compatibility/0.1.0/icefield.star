cluster("shop")
node("n1", cpu = 2, memory = "1GiB", labels = {"zone": "a"})
service("db",
    run = exec(["sh", "-c", "echo $$PASSWORD >> $VOLUME_DATA/log; exec sleep 1000"]),
    cpu = "100m",
    memory = "16MiB",
    env = {"PASSWORD": secret("password")},
    volumes = {"data": volume()},
    ports = {"sql": dynamic()},
)
job("migrate", run = exec(["true"]))
