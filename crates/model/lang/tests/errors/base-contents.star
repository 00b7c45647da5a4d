cluster("shop")
base("std",
    packages = "htop",
    time = ["0.pool.ntp.org"],
    nixos = {"boot loader": True, "x": dynamic()},
    modules = ["base.nix"],
)
base("other", packages = ["ht op"], time = ntp([]))
