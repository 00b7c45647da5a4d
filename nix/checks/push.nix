# A pushed flake runs as a microVM. n2 stands in for GitHub and for cache.nixos.org, and has the finished guest.
{ config, formCluster, hostPkgs, lib, ... }:
let
  upstream = "http://${config.nodes.n2.networking.primaryIPAddress}";
  flake = builtins.toFile "flake.nix" ''
    {
      inputs.nixpkgs = { url = "${upstream}/nixpkgs.tar"; flake = false; };
      outputs = { nixpkgs, ... }: {
        nixosConfigurations.guest = import (nixpkgs + "/nixos/lib/eval-config.nix") {
          system = "x86_64-linux";
          modules = [ { environment.etc.greeting.text = "hello"; } ];
        };
      };
    }
  '';
  guest = ((import flake).outputs { nixpkgs = hostPkgs.path; }).nixosConfigurations.guest.extendModules {
    modules = [ (import ../guest.nix { hasStoreDisk = false; isPersistent = true; }) ];
  };
  file = hostPkgs.writeTextDir "icefield.star" ''
    cluster("test")
    node("n3", cpu = 2, memory = "1536MiB")
  '';
in
{
  defaults.nix.settings = {
    extra-substituters = [ "${upstream}:5000" ];
    trusted-public-keys = [ "test-only:5X7Uq2J5WmfsEgIHcDkPAnSw9/ytVSZ5/wCJ1eMECkI=" ];
  };

  nodes.n1 = { pkgs, ... }: {
    virtualisation.memorySize = lib.mkForce 6144;
    services.icefield.git.enable = true;
    environment.systemPackages = [ pkgs.gitMinimal ];
    programs.ssh.extraConfig = "StrictHostKeyChecking no";
  };
  nodes.n2 = { pkgs, ... }: {
    virtualisation.additionalPaths = [ guest.config.system.build.icefieldGuest ];
    networking.firewall.allowedTCPPorts = [ 80 5000 ];
    services.nix-serve.enable = true;
    services.nix-serve.secretKeyFile = builtins.toFile "key" "test-only:+8TTjNy24rLAg0//N1YiSHi+1vDBGviaTXSFqun/1yblftSrYnlaZ+wSAgdwOQ8CdLD3/K1VJnn/AInV4wQKQg==";
    services.nginx.enable = true;
    services.nginx.virtualHosts.github.root = pkgs.runCommand "github" { } "mkdir $out; tar -cf $out/nixpkgs.tar -C ${pkgs.path} .";
  };
  nodes.n3 = {
    virtualisation.writableStoreUseTmpfs = false;
    services.icefield.agent.virtualMachines = true;
  };

  testScript = formCluster + ''
    n1.succeed(
        "icefield apply --yes ${file}",
        'ssh-keygen -t ed25519 -N "" -f ~/.ssh/id_ed25519',
        "icefield auth token create alice --role deployer --namespace shop --ssh-key ~/.ssh/id_ed25519.pub",
        "git init shop && cp ${flake} shop/flake.nix && git -C shop add .",
        "git -C shop -c user.name=alice -c user.email=alice@example.com commit -m guest",
        "git -C shop push ssh://git@${config.nodes.n1.networking.primaryIPAddress}:7722/shop HEAD:refs/heads/guest",
        "icefield exec shop/guest/0 -- grep hello /etc/greeting",
        "icefield exec shop/guest/0 -- touch /var/lib/kept",
        "icefield service restart shop/guest",
    )
    n1.wait_until_succeeds("icefield exec shop/guest/0 -- test -e /var/lib/kept")
  '';
}
