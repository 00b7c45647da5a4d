# Web servers on Amazon EC2 behind a load balancer, with a bucket. docs/clouds.md walks through it.
cluster("shop")
provider("aws", {"region": "eu-central-1"})

net = terraform("aws_vpc", "main", {"cidr_block": "10.0.0.0/16"})
subnet = terraform("aws_subnet", "a", {"vpc_id": net.id, "cidr_block": "10.0.0.0/20", "map_public_ip_on_launch": True})
door = terraform("aws_internet_gateway", "main", {"vpc_id": net.id})
terraform("aws_route", "out", {"route_table_id": net.main_route_table_id, "destination_cidr_block": "0.0.0.0/0", "gateway_id": door.id})

http = port_of("web", "http")
wall = terraform("aws_security_group", "web", {"vpc_id": net.id})
terraform("aws_vpc_security_group_egress_rule", "all", {"security_group_id": wall.id, "cidr_ipv4": "0.0.0.0/0", "ip_protocol": "-1"})
terraform("aws_vpc_security_group_ingress_rule", "inside", {"security_group_id": wall.id, "cidr_ipv4": net.cidr_block, "ip_protocol": "-1"})
terraform("aws_vpc_security_group_ingress_rule", "http",
    {"security_group_id": wall.id, "cidr_ipv4": "0.0.0.0/0", "ip_protocol": "tcp", "from_port": http, "to_port": http})

base("std", image = "amazon", nixos = {"networking.firewall.allowedTCPPorts": [8080]})
pool("web", count = var("count", default = 3), base = "std",
    machine = aws(type = var("type", default = "m7i.large"), subnet = subnet.id, settings = {"vpc_security_group_ids": [wall.id]}))

targets = terraform("aws_lb_target_group", "web", {"vpc_id": net.id, "port": http, "protocol": "TCP"})
terraform("aws_lb_target_group_attachment", "web", {"target_group_arn": targets.arn, "target_id": each_machine("web").id})
balancer = terraform("aws_lb", "web", {"load_balancer_type": "network", "subnets": [subnet.id], "depends_on": [door]})
terraform("aws_lb_listener", "web",
    {"load_balancer_arn": balancer.arn, "port": 80, "protocol": "TCP", "default_action": {"type": "forward", "target_group_arn": targets.arn}})

uploads = terraform("aws_s3_bucket", "uploads", {"bucket_prefix": "shop-uploads-"})

service("web",
    run = nix("python3", ["python3", "-m", "http.server", "$PORT_HTTP"]),
    replicas = 2,
    ports = {"http": fixed(8080)},
    env = {"UPLOADS": terraform_output("uploads", "s3://" + uploads.id)})
