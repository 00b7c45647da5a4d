cluster("shop")
provider("aws", {"region": "eu-central-1", "secret_key": "hunter2"})
net = terraform("aws_vpcc", "main", {})
terraform("aws_subnet", "a", {"cidr_block": "10.0.1.0/24"})
terraform("aws_eip", "a", {"instance": terraform("aws_instance", "gone").id, "count": 2})
terraform("awss_eip", "b", {"tags": {"port": port_of("web", "http")}})
service("web", run = exec(["web", "--network=" + net.id]), ports = {"http": dynamic()})
terraform_backend("s3", {"key": "shop"})
terraform("aws_eip", "c", {"instance": str(net.id)[:8]})
terraform("terraform_data", "d", {"input": {"API_TOKEN": "a"}, "triggers_replace": "postgres://u:p@db"})
def huge():
    items = ["x"]
    for _ in range(40):
        items = [items, items]
    return items
terraform("terraform_data", "e", {"input": huge()})
