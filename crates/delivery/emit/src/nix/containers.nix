# Runs the replicas of the kind nixos as NixOS containers, each with its own users and network.
{ config, lib, ... }:

let
  services = builtins.filter (service: service.kind == "nixos") (builtins.attrValues config.icefield.services);

  replicas = lib.concatMap (
    service:
    lib.mapAttrsToList (index: replica: {
      inherit service replica;
      id = "${service.name}-${index}";
      name = "${builtins.replaceStrings [ "." ] [ "--" ] service.name}-${index}";
      state = builtins.filter (volume: baseNameOf volume == "state") replica.volumes;
    }) service.replicas
  ) services;

  container = number: { service, replica, id, name, state }: {
    inherit name;
    value = {
      autoStart = true;
      ephemeral = state == [ ];
      privateUsers = "pick";
      privateNetwork = true;
      hostAddress = "10.234.${toString number}.1";
      localAddress = "10.234.${toString number}.2";
      forwardPorts = lib.mapAttrsToList (port: hostPort: {
        inherit hostPort;
        containerPort = service.innerPorts.${port} or hostPort;
        protocol = if builtins.elem port service.udpPorts then "udp" else "tcp";
      }) replica.ports;
      extraFlags = map (volume: "--bind=${volume}:${volume}:idmap") replica.volumes;

      config = {
        imports = service.guest;
        systemd.globalEnvironment = builtins.mapAttrs (_: builtins.replaceStrings [ "%" ] [ "%%" ]) replica.environment;
        environment.etc =
          lib.mapAttrs' (used: source: {
            name = "icefield/endpoints/${used}.json";
            value = { inherit source; };
          }) service.uses
          // lib.mapAttrs' (path: source: {
            name = "icefield/files/${id}/${path}";
            value = { inherit source; };
          }) replica.files;
        # Modules name files and volumes by the paths that an agent gives them.
        systemd.tmpfiles.rules = [
          "L+ /run/icefield/files - - - - /etc/icefield/files/${id}"
          "L+ /volumes - - - - /var/lib/icefield/volumes/${id}"
        ];
        networking.firewall.enable = lib.mkForce false;
        system.stateVersion = lib.mkDefault "26.05";
      };
    };
  };

  # NixOS has fixed the place of a container's root file system.
  rootOf =
    name: "/var/lib/${lib.optionalString (builtins.compareVersions config.system.stateVersion "22.05" >= 0) "nixos-"}containers/${name}";

  unit = { service, replica, name, state, ... }: {
    name = "container@${name}";
    value = {
      unitConfig.RequiresMountsFor = lib.mkForce (replica.volumes ++ [ (rootOf name) ]);
      serviceConfig = {
        CPUWeight = lib.max 1 (lib.min 10000 (service.cpu / 10));
        MemoryMax = service.memoryMax;
        TimeoutStopSec = service.stopTimeout;
      };
    };
  };

  mounts = { name, state, ... }:
    map (volume: {
      what = "${volume}/root";
      where = rootOf name;
      options = "bind";
      mountConfig.DirectoryMode = "0755";
    }) state;
in
{
  containers = builtins.listToAttrs (lib.imap0 container replicas);
  systemd.services = builtins.listToAttrs (map unit replicas);
  systemd.mounts = lib.concatMap mounts replicas;

  networking.nat.enable = true;
  networking.nat.internalIPs = [ "10.234.0.0/16" ];
}
