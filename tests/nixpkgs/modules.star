# Service modules of NixOS, with no more than the settings that they require.
MODULES = {
    "caddy": "",
    "forgejo": "",
    "grafana": 'settings.security.secret_key = "$__file{/run/icefield/files/key}";',
    "haproxy": 'config = "defaults";',
    "jellyfin": "",
    "memcached": "",
    "mosquitto": "",
    "mysql": "package = pkgs.mariadb;",
    "nextcloud": 'hostName = "cloud"; config = { dbtype = "sqlite"; adminpassFile = "/run/icefield/files/password"; };',
    "nginx": "",
    "postgresql": "",
    "prometheus": "",
    "prometheus.exporters.node": "",
    "redis.servers.main": "",
    "uptime-kuma": "",
    "vaultwarden": "",
    # These were chosen after the design was finished.
    "adguardhome": "",
    "etcd": "",
    "home-assistant": "config = { };",
    "immich": "",
    "matrix-synapse": "",
    "miniflux": 'adminCredentialsFile = "/run/icefield/files/admin";',
    "postfix": "",
    "rabbitmq": "",
    "syncthing": "",
    "unbound": "",
}

cluster("modules")
node("n", cpu = 64, memory = "64GiB")
for option, settings in MODULES.items():
    module = "{ pkgs, ... }: { services.%s = { enable = true; %s }; }" % (option, settings)
    service(option.replace(".", "-"), run = nixos([nix_text("main", module), nix_file("boots.nix")]))
