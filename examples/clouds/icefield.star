# A pool in each of four more clouds. Keep the part for yours; docs/clouds.md walks through it.
cluster("shop")

# Each cloud has its own image format, with its own drivers and boot loader.
for format in ["raw", "google", "azure", "qcow2"]:
    base(format, image = format)

# Hetzner
provider("hcloud", {"token": secret("hcloud-token")})
wall = terraform("hcloud_firewall", "ssh", {"name": "ssh", "rule": [{"direction": "in", "protocol": "tcp", "port": "22", "source_ips": ["0.0.0.0/0"]}]})
private = terraform("hcloud_network", "main", {"name": "shop", "ip_range": "10.1.0.0/16"})
subnet = terraform("hcloud_network_subnet", "main", {"network_id": private.id, "type": "cloud", "network_zone": "eu-central", "ip_range": "10.1.0.0/20"})
pool("falkenstein", count = 3, base = "raw", machine = hetzner(type = "cx33", location = "fsn1",
    settings = {"firewall_ids": [wall.id], "network": {"network_id": subnet.network_id}}))

# Google Cloud
provider("google", {"project": "shop-123456"})
pool("frankfurt", count = 3, base = "google", machine = gcp(type = "n2-standard-4", zone = "europe-west3-a"))
terraform("google_dns_record_set", "nodes", {"managed_zone": "shop", "name": "nodes.example.com.", "type": "A",
    "rrdatas": machines("frankfurt").network_interface[0].network_ip})

# Azure
group = terraform("azurerm_resource_group", "shop", {"name": "shop", "location": "westeurope"})
net = terraform("azurerm_virtual_network", "main",
    {"name": "shop", "resource_group_name": group.name, "location": group.location, "address_space": ["10.2.0.0/16"]})
inner = terraform("azurerm_subnet", "main",
    {"name": "main", "resource_group_name": group.name, "virtual_network_name": net.name, "address_prefixes": ["10.2.0.0/20"]})
pool("amsterdam", count = 3, base = "azure", machine = azure(type = "Standard_D4s_v5", location = group.location,
    resource_group = group.name, subnet = inner.id, ssh_key = var("ssh_key", default = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIKuZb1qU0TqebZPbgQca1ZHOkX39oxL9JNzg78Zq6Rls")))

# Proxmox
provider("proxmox", {"endpoint": "https://pve.example.com:8006", "api_token": secret("proxmox-token"), "ssh": {"agent": True, "username": "root"}})
pool("cupboard", count = 2, base = "qcow2", machine = proxmox(host = "pve", cores = 4, memory = "8GiB"))
