# `services.icefield`: an agent, a server and its git endpoint.
#
#   services.icefield = {
#     enable = true;
#     openFirewall = true;
#     address = "10.0.0.11";
#     servers = [ "https://10.0.0.1:7700" ];
#     agent.enable = true;
#     agent.joinTokenFile = "/run/secrets/join-token";
#   };
#
# Without `address`, the machine finds its identity at run time: in the files that `icefield install` has left, or in its seed.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  inherit (lib) mkIf mkOption types;
  cfg = config.services.icefield;
  isStatic = cfg.address != null;

  state = "/var/lib/icefield";
  profile = "/nix/var/nix/profiles/system";
  icefield = "${cfg.package}/bin/icefield";
  socket = port: "${if lib.hasInfix ":" cfg.address then "[${cfg.address}]" else cfg.address}:${toString port}";

  flag =
    name: value:
    if lib.isList value then
      lib.concatMap (flag name) value
    else if value == null || lib.isBool value then
      lib.optional (value == true) "--${name}"
    else
      [ "--${name}=${toString value}" ];
  flags = settings: lib.escapeShellArgs (lib.concatLists (lib.mapAttrsToList flag settings));

  settings =
    command: example:
    mkOption {
      type = with types; attrsOf (nullOr (oneOf [ bool int str (listOf str) ]));
      default = { };
      inherit example;
      description = "Options of `icefield ${command}`, without their dashes. A list repeats the option.";
    };

  joinTokenFile =
    arguments:
    mkOption {
      type = types.nullOr types.str;
      default = null;
      description = "The file with the output of `icefield auth join-token create ${arguments}`. It may be deleted after the first start.";
    };

  # `icefield install` writes the arguments of each unit to this file.
  installed = role: "${state}/icefield-${role}.arguments";

  # A role that is not configured here still runs if it was installed, so switching to a base does not stop a server.
  unit =
    role: command: identity: more:
    let
      isConfigured = isStatic && cfg.${role}.enable;
      takesSeed = role == "agent" && cfg.agent.enable && !isStatic;
      own = cfg.${role}.settings;
    in
    lib.mkMerge [
      {
        description = "Icefield ${role}";
        wantedBy = [ "multi-user.target" ];
        # A seed may be what configures the network.
        wants = mkIf (!takesSeed) [ "network-online.target" ];
        after = if takesSeed then [ "network.target" "cloud-config.target" ] else [ "network-online.target" "time-sync.target" ];
        path = lib.mkAfter [
          "/run/wrappers"
          "/run/current-system/sw"
        ];
        # It stays up until the new system is active.
        stopIfChanged = false;
        startLimitIntervalSec = 0;
        unitConfig.ConditionPathExists = mkIf (!isConfigured && !takesSeed) (installed role);
        script =
          if isConfigured then
            "exec ${icefield} ${command} ${flags (identity // own)}"
          else
            lib.optionalString takesSeed ''
              [ -e ${installed role} ] || exec ${icefield} machine join -- ${flags own}
            ''
            + ''
              read -ra arguments <<<"$(<${installed role}) ''${FIRST_START-}"
              exec ${icefield} "''${arguments[@]}" ${flags own}
            '';
        serviceConfig = {
          EnvironmentFile = "-/run/icefield-${role}.first-start";
          Restart = "always";
          RestartSec = "1s";
          # This keeps its ports from other users while it restarts.
          FileDescriptorStoreMax = 8;
        };
      }
      more
    ];

  serverToken = "/run/icefield-server/join-token";

  server =
    unit "server" "server"
      {
        inherit (cfg) name;
        listen = socket 7700;
        data = "${state}/server";
        new-cluster = cfg.server.newCluster;
        join = lib.optionals (!cfg.server.newCluster) cfg.servers;
        token = lib.mapNullable (_: "@${serverToken}") cfg.server.joinTokenFile;
      }
      {
        # For the backups of the control plane, and the retention of all others.
        path = with pkgs; [ lego openssh restic ];
        serviceConfig = {
          User = "icefield-server";
          # Only root may be able to read the token, and it may be gone.
          ExecStartPre = mkIf (cfg.server.joinTokenFile != null)
            "-+${pkgs.writeShellScript "copy-join-token" "install -o icefield-server -m 400 ${lib.escapeShellArg cfg.server.joinTokenFile} ${serverToken}"}";
          RuntimeDirectory = "icefield-server";
          StateDirectory = "icefield/server";
          StateDirectoryMode = "0700";
          # The exit code of a server that was removed from its cluster.
          RestartPreventExitStatus = 5;
          # Its memory and its files hold keys.
          LimitCORE = 0;
          UMask = "0077";
          CapabilityBoundingSet = "";
          LockPersonality = true;
          MemoryDenyWriteExecute = true;
          NoNewPrivileges = true;
          PrivateDevices = true;
          PrivateTmp = true;
          ProtectClock = true;
          ProtectControlGroups = true;
          ProtectHome = true;
          ProtectHostname = true;
          ProtectKernelLogs = true;
          ProtectKernelModules = true;
          ProtectKernelTunables = true;
          ProtectProc = "invisible";
          ProtectSystem = "strict";
          RemoveIPC = true;
          RestrictAddressFamilies = "AF_INET AF_INET6 AF_UNIX";
          RestrictNamespaces = true;
          RestrictRealtime = true;
          RestrictSUIDSGID = true;
          SystemCallArchitectures = "native";
          SystemCallFilter = "@system-service";
        };
      };

  containerTools = lib.optional cfg.agent.containers config.virtualisation.podman.package;

  drivers =
    lib.optionals cfg.agent.containers [ "container" "nixos" ]
    ++ lib.optional cfg.agent.virtualMachines "microvm-qemu"
    ++ lib.optional (cfg.agent.containers && cfg.agent.virtualMachines) "container-qemu";

  # It starts as root to confine its listener and its builds, under unprivileged users.
  git =
    unit "git" "git serve"
      {
        data = "${state}/server";
        server = "https://${socket 7700}";
        ssh = socket 7722;
        https = socket 7723;
      }
      {
        after = [ "icefield-server.service" ];
        path = with pkgs; [ bash bubblewrap config.nix.package git-lfs gitMinimal nftables slirp4netns util-linux ] ++ containerTools;
        serviceConfig = {
          # An OOM kill of a build must not stop the endpoint.
          OOMPolicy = "continue";
          LimitCORE = 0;
          ProtectHome = true;
          ProtectSystem = "full";
        };
      };

  # It cannot be sandboxed: its replicas would inherit the restrictions.
  agent =
    unit "agent" "agent"
      {
        inherit (cfg) address;
        node = cfg.name;
        server = if cfg.servers == [ ] then "https://${socket 7700}" else cfg.servers;
        data = "${state}/agent";
        manage-host = true;
        join = lib.mapNullable (file: "@${file}") cfg.agent.joinTokenFile;
      }
      {
        path =
          with pkgs;
          [ config.nix.package conntrack-tools iproute2 keepalived nftables openssh restic slirp4netns util-linux wireguard-tools ]
          # For the builds of a team that has this node reserved.
          ++ [ bash bubblewrap gitMinimal ]
          # Every NixOS kernel has WireGuard, but a container has the kernel of its host.
          ++ lib.optional config.boot.isContainer wireguard-go
          ++ containerTools
          ++ lib.optionals cfg.agent.virtualMachines [ e2fsprogs qemu_kvm ];
        environment = {
          ICEFIELD_SYSTEM_PROFILE = profile;
        }
        // lib.optionalAttrs cfg.agent.virtualMachines {
          ICEFIELD_GUEST_KERNEL = "${config.boot.kernelPackages.kernel}/${config.system.boot.loader.kernelFile}";
          ICEFIELD_GUEST_INITRD = "${pkgs.callPackage ./guest-initrd.nix { inherit (config.system) modulesTree; }}/initrd";
        };
        serviceConfig = {
          # Service users must traverse it to reach their own directories.
          StateDirectory = "icefield";
          StateDirectoryMode = "0711";
          # No core dumps, since its memory holds secrets. Services can raise the limit for themselves.
          LimitCORE = "0:infinity";
          # Replicas and wireguard-go keep running while the agent is replaced.
          KillMode = "process";
          Delegate = true;
          # A Kubernetes node runs no agent.
          SuccessExitStatus = 6;
          RestartPreventExitStatus = 6;
        };
      };

  mayRun = role: cfg.${role}.enable || !isStatic;

  dynamicPorts = lib.splitString "-" (cfg.agent.settings.ports or "20000-31999");

  # The tunnel, and the interfaces that lead to replicas.
  clusterInterfaces = "ice-*";

  openPorts = {
    allowedTCPPorts =
      lib.optional (mayRun "server") 7700
      ++ lib.optionals (mayRun "agent") [ 7701 7702 7703 ]
      ++ lib.optionals (mayRun "git") [ 7722 7723 ];
    allowedUDPPorts = lib.optional (mayRun "agent") 7705;
    # VRRP, for floating IPs.
    extraInputRules = mkIf (mayRun "agent") "meta l4proto 112 accept";
    extraCommands = mkIf (mayRun "agent" && !config.networking.nftables.enable) "ip46tables -A nixos-fw -p 112 -j nixos-fw-accept";
    allowedTCPPortRanges = lib.optional (mayRun "agent") {
      from = lib.toInt (lib.head dynamicPorts);
      to = lib.toInt (lib.last dynamicPorts);
    };
  };

  # The agent's own nftables table filters this traffic. Published ports and relay ports are forwarded, and need no input rule.
  clusterTraffic = {
    trustedInterfaces = [ (if config.networking.nftables.enable then clusterInterfaces else "ice-+") ];
    extraForwardRules = ''
      iifname "${clusterInterfaces}" accept
      oifname "${clusterInterfaces}" accept
    '';
  };
in
{
  # Every base imports this module, and its configuration may have another copy.
  key = "services.icefield";

  options.services.icefield = {
    enable = lib.mkEnableOption "Icefield";

    package = mkOption {
      type = types.package;
      description = "The Icefield package to use.";
    };
    name = mkOption {
      type = types.str;
      default = config.networking.hostName;
      defaultText = lib.literalExpression "config.networking.hostName";
      description = "The name of this machine's node and server.";
    };
    address = mkOption {
      type = types.nullOr types.str;
      default = null;
      example = "10.0.0.11";
      description = "The IP address for the cluster's traffic. Without one, the identity is found at run time.";
    };
    servers = mkOption {
      type = types.listOf types.str;
      default = [ ];
      example = [ "https://10.0.0.1:7700" ];
      description = "The URLs of the cluster's servers.";
    };
    openFirewall = mkOption {
      type = types.bool;
      default = false;
      description = "Whether to open Icefield's ports and the range of dynamic ports. Fixed ports of services are not opened.";
    };

    server = {
      enable = lib.mkEnableOption "a server, which holds the cluster's state";
      newCluster = lib.mkEnableOption "forming a new cluster if the server has no data. Turn it off afterwards";
      joinTokenFile = joinTokenFile "--as-server";
      settings = settings "server" { audit-to = [ "syslog" ]; };
    };

    git = {
      enable = lib.mkEnableOption "the server's endpoint for `git push`";
      settings = settings "git serve" { nixpkgs = "github:NixOS/nixpkgs/nixos-unstable"; };
    };

    agent = {
      enable = lib.mkEnableOption "the agent, which runs replicas and switches systems";
      containers = lib.mkEnableOption "Podman, for `container()` and `nixos()`" // { default = true; };
      virtualMachines = lib.mkEnableOption "QEMU, for `microvm()` and for containers in virtual machines";
      joinTokenFile = joinTokenFile "--node NAME";
      settings = settings "agent" { allow-user = [ "postgres" ]; };
    };
  };

  config = mkIf cfg.enable {
    assertions = [
      {
        assertion = (cfg.server.enable || cfg.agent.joinTokenFile != null || cfg.servers != [ ]) -> isStatic;
        message = "services.icefield.address is needed for a server, a join token or a list of servers.";
      }
      {
        assertion = isStatic -> cfg.name != "" && (cfg.servers != [ ] || cfg.server.enable);
        message = "services.icefield.address also needs services.icefield.name and services.icefield.servers.";
      }
      {
        assertion = cfg.git.enable -> cfg.server.enable;
        message = "services.icefield.git runs beside a server.";
      }
    ];

    environment.systemPackages = [ cfg.package ];
    # `plan` counts on these before a node runs the system.
    system.systemBuilderCommands = mkIf cfg.agent.enable "echo ${toString drivers} > $out/icefield-drivers";
    virtualisation.containers.enable = mkIf (cfg.agent.enable && cfg.agent.containers) (lib.mkDefault true);

    users.groups.icefield-server = { };
    users.users.icefield-server = {
      isSystemUser = true;
      group = "icefield-server";
    };

    networking.firewall = lib.mkMerge [
      (mkIf cfg.openFirewall openPorts)
      (mkIf (mayRun "agent") clusterTraffic)
    ];

    networking.dhcpcd.denyInterfaces = [ clusterInterfaces ];
    networking.networkmanager.unmanaged = [ "interface-name:${clusterInterfaces}" ];
    systemd.network = mkIf (mayRun "agent") {
      networks."10-icefield-unmanaged" = {
        matchConfig.Name = clusterInterfaces;
        linkConfig.Unmanaged = true;
      };
      # Otherwise a restart of networkd would delete the agent's routes.
      config.networkConfig.ManageForeignRoutes = lib.mkDefault false;
    };

    systemd.services = {
      icefield-agent = agent;
      icefield-git = git;
      icefield-server = server;

      # A switch restarts only the units of the previous system, and those of `icefield install` were in none.
      icefield-takeover = {
        description = "Replace the processes that `icefield install` has started";
        wantedBy = [ "multi-user.target" ];
        serviceConfig.Type = "oneshot";
        script = ''
          for unit in icefield-server icefield-git icefield-agent; do
            if [ "/proc/$(systemctl show -P MainPID $unit)/exe" -ef /usr/local/bin/icefield ]; then
              systemctl restart --no-block $unit
            fi
          done
        '';
      };

      icefield-rollback = {
        description = "Roll back a system that Icefield has not confirmed";
        path = [ config.nix.package ];
        # It runs a switch itself, maybe to a system without it, and also in emergency mode.
        restartIfChanged = false;
        unitConfig = {
          X-StopOnRemoval = false;
          DefaultDependencies = false;
          IgnoreOnIsolate = true;
        };
        serviceConfig = {
          ExecStart = "${pkgs.runtimeShell} ${./rollback.sh} ${cfg.agent.settings.data or "${state}/agent"} ${profile} /run systemctl reboot";
          # Keeps systemd's own lines about each run out of the journal.
          SyslogLevel = "warning";
          LogLevelMax = "warning";
        };
      };
    };

    systemd.timers.icefield-rollback = {
      wantedBy = [
        "timers.target"
        "emergency.target"
      ];
      unitConfig.DefaultDependencies = false;
      timerConfig = {
        OnActiveSec = "1s";
        OnUnitInactiveSec = "30s";
        AccuracySec = "5s";
      };
    };
  };
}
