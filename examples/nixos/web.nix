{
  services.nginx.enable = true;
  services.nginx.virtualHosts.web.locations."/".return = "200 hello";
}
