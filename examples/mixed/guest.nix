{
  services.nginx = {
    enable = true;
    virtualHosts.default.locations."/".return = "200 'Hello from NixOS'";
  };
}
