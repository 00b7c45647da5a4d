# What every Kubernetes machine has: containerd, the kubelet, and kubeadm, which `icefield machine join` runs with the machine's seed.
{ lib, pkgs, ... }:
{
  environment.systemPackages = [
    pkgs.kubernetes
    pkgs.cri-tools
  ];

  boot.kernelModules = [
    "br_netfilter"
    "overlay"
  ];
  boot.kernel.sysctl = {
    "net.bridge.bridge-nf-call-iptables" = 1;
    "net.bridge.bridge-nf-call-ip6tables" = 1;
    "net.ipv4.ip_forward" = 1;
  };

  networking.firewall = {
    allowedTCPPorts = [ 10250 ];
    # VXLAN, as Flannel and Cilium use it.
    allowedUDPPorts = [ 8472 ];
    checkReversePath = lib.mkDefault "loose";
  };

  virtualisation.containerd = {
    enable = true;
    settings.plugins."io.containerd.grpc.v1.cri" = {
      # Pod networks put their own programs here.
      cni.bin_dir = "/opt/cni/bin";
      containerd.runtimes.runc = {
        runtime_type = "io.containerd.runc.v2";
        options.SystemdCgroup = true;
      };
    };
  };

  systemd.services.kubelet = {
    description = "Kubernetes node";
    wantedBy = [ "multi-user.target" ];
    after = [ "containerd.service" ];
    path = [
      pkgs.iproute2
      pkgs.iptables
      pkgs.util-linux
    ];
    # kubeadm writes this file, and then starts the unit.
    unitConfig.ConditionPathExists = "/var/lib/kubelet/config.yaml";
    unitConfig.StartLimitIntervalSec = 0;
    preStart = "mkdir -p /opt/cni/bin /etc/kubernetes/manifests && ln -sf ${pkgs.cni-plugins}/bin/* /opt/cni/bin/";
    serviceConfig = {
      # It has the node's name and labels.
      EnvironmentFile = "/var/lib/kubelet/kubeadm-flags.env";
      ExecStart = lib.concatStringsSep " " [
        "${pkgs.kubernetes}/bin/kubelet"
        "--bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf"
        "--kubeconfig=/etc/kubernetes/kubelet.conf"
        "--config=/var/lib/kubelet/config.yaml"
        "$KUBELET_KUBEADM_ARGS"
      ];
      Restart = "always";
      RestartSec = "2s";
    };
  };
}
