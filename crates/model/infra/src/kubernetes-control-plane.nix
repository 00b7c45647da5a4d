# The control plane as units of systemd. kubeadm writes their certificates at the first boot; until then they fail and are restarted.
{ lib, pkgs, ... }:
let
  port = @PORT@;
  pods = "@PODS@";
  services = "@SERVICES@";

  pki = "/etc/kubernetes/pki";

  unit = description: program: options: {
    inherit description;
    wantedBy = [ "multi-user.target" ];
    wants = [ "network-online.target" ];
    after = [ "network-online.target" ];
    unitConfig.StartLimitIntervalSec = 0;
    serviceConfig = {
      ExecStart = lib.concatStringsSep " " (
        [ program ] ++ lib.mapAttrsToList (name: value: "--${name}=${value}") options
      );
      Restart = "always";
      RestartSec = "2s";
      LimitNOFILE = 65536;
    };
  };

  clientOptions = file: {
    bind-address = "127.0.0.1";
    kubeconfig = file;
    authentication-kubeconfig = file;
    authorization-kubeconfig = file;
  };
in
{
  networking.firewall.allowedTCPPorts = [ port ];

  systemd.services = {
    etcd = unit "The store of Kubernetes" "${pkgs.etcd}/bin/etcd" {
      data-dir = "/var/lib/etcd";
      listen-client-urls = "https://127.0.0.1:2379";
      advertise-client-urls = "https://127.0.0.1:2379";
      cert-file = "${pki}/etcd/server.crt";
      key-file = "${pki}/etcd/server.key";
      trusted-ca-file = "${pki}/etcd/ca.crt";
      client-cert-auth = "true";
      listen-peer-urls = "https://127.0.0.1:2380";
      initial-advertise-peer-urls = "https://127.0.0.1:2380";
      initial-cluster = "default=https://127.0.0.1:2380";
      peer-cert-file = "${pki}/etcd/peer.crt";
      peer-key-file = "${pki}/etcd/peer.key";
      peer-trusted-ca-file = "${pki}/etcd/ca.crt";
      peer-client-cert-auth = "true";
    };

    kube-apiserver = unit "Kubernetes API server" "${pkgs.kubernetes}/bin/kube-apiserver" {
      secure-port = toString port;
      service-cluster-ip-range = services;
      allow-privileged = "true";
      authorization-mode = "Node,RBAC";
      enable-admission-plugins = "NodeRestriction";
      enable-bootstrap-token-auth = "true";
      client-ca-file = "${pki}/ca.crt";
      tls-cert-file = "${pki}/apiserver.crt";
      tls-private-key-file = "${pki}/apiserver.key";
      etcd-servers = "https://127.0.0.1:2379";
      etcd-cafile = "${pki}/etcd/ca.crt";
      etcd-certfile = "${pki}/apiserver-etcd-client.crt";
      etcd-keyfile = "${pki}/apiserver-etcd-client.key";
      kubelet-client-certificate = "${pki}/apiserver-kubelet-client.crt";
      kubelet-client-key = "${pki}/apiserver-kubelet-client.key";
      kubelet-preferred-address-types = "InternalIP,ExternalIP,Hostname";
      proxy-client-cert-file = "${pki}/front-proxy-client.crt";
      proxy-client-key-file = "${pki}/front-proxy-client.key";
      requestheader-client-ca-file = "${pki}/front-proxy-ca.crt";
      requestheader-allowed-names = "front-proxy-client";
      requestheader-username-headers = "X-Remote-User";
      requestheader-group-headers = "X-Remote-Group";
      requestheader-extra-headers-prefix = "X-Remote-Extra-";
      service-account-issuer = "https://kubernetes.default.svc.cluster.local";
      service-account-key-file = "${pki}/sa.pub";
      service-account-signing-key-file = "${pki}/sa.key";
    };

    kube-controller-manager = unit "Kubernetes controllers" "${pkgs.kubernetes}/bin/kube-controller-manager" (
      clientOptions "/etc/kubernetes/controller-manager.conf"
      // {
        allocate-node-cidrs = "true";
        cluster-cidr = pods;
        service-cluster-ip-range = services;
        controllers = "*,bootstrapsigner,tokencleaner";
        use-service-account-credentials = "true";
        client-ca-file = "${pki}/ca.crt";
        root-ca-file = "${pki}/ca.crt";
        cluster-signing-cert-file = "${pki}/ca.crt";
        cluster-signing-key-file = "${pki}/ca.key";
        requestheader-client-ca-file = "${pki}/front-proxy-ca.crt";
        service-account-private-key-file = "${pki}/sa.key";
      }
    );

    kube-scheduler = unit "Kubernetes scheduler" "${pkgs.kubernetes}/bin/kube-scheduler" (
      clientOptions "/etc/kubernetes/scheduler.conf"
    );
  };
}
