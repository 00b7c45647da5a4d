# A Ceph monitor, a manager and OSDs on every host. All hosts share this system: a daemon starts only where bootstrap.sh has
# created its directory.
{ config, lib, pkgs, ... }:
let
  hosts = lib.splitString "," config.services.ceph.global.monInitialMembers;
  # Ceph numbers the disks of the whole cluster from 0.
  osds = lib.genList toString 12;
  osdUnits = map (id: "ceph-osd-${id}.service") osds;
in
{
  services.ceph = {
    enable = true;
    mon = { enable = true; daemons = hosts; };
    mgr = { enable = true; daemons = hosts; };
    osd = { enable = true; daemons = osds; };
  };

  # An OSD's directory is a tmpfs, which this fills from the labels of its disk.
  systemd.services.ceph-volume-activate = {
    wantedBy = osdUnits;
    before = osdUnits;
    wants = [ "systemd-udev-settle.service" ];
    after = [ "systemd-udev-settle.service" ];
    path = with pkgs; [ ceph cryptsetup lvm2 util-linux ];
    restartIfChanged = false;
    serviceConfig = { Type = "oneshot"; RemainAfterExit = true; };
    script = "ceph-volume lvm activate --all --no-systemd";
  };

  networking.firewall.allowedTCPPorts = [ 3300 6789 ];
  networking.firewall.allowedTCPPortRanges = [ { from = 6800; to = 7568; } ];

  # These are all that a host needs to use Ceph without being part of it, besides ceph.conf and the keyring.
  boot.kernelModules = [ "rbd" ];
  environment.systemPackages = [ pkgs.ceph pkgs.e2fsprogs ];
  systemd.services.icefield-agent.environment.CEPH_ARGS = "--id=icefield";

  services.icefield.agent.virtualMachines = true;
  # For bootstrap.sh. Add your key to users.users.root.openssh.authorizedKeys.keys.
  services.openssh.enable = true;
}
