# The initrd for containers in virtual machines. NixOS's own would look for the node's file systems.
{
  busybox,
  emptyDirectory,
  kmod,
  makeInitrd,
  makeModulesClosure,
  modulesTree,
  writeScript,
}:
let
  rootModules = [
    "virtio_mmio"
    "virtio_blk"
    "virtio_net"
    "ext4"
  ];
  modules = makeModulesClosure {
    inherit rootModules;
    kernel = modulesTree;
    firmware = emptyDirectory;
  };
  init = writeScript "init" ''
    #!${busybox}/bin/sh -e
    PATH=${busybox}/bin
    mkdir -p /dev /proc /root
    mount -t devtmpfs dev /dev
    mount -t proc proc /proc
    ${kmod}/bin/modprobe --dirname ${modules} --all ${toString rootModules}
    for word in $(cat /proc/cmdline); do
      case $word in
        root=*) root=''${word#*=} ;;
        init=*) init=''${word#*=} ;;
        --) break ;;
      esac
    done
    mount -r -t ext4 "$root" /root
    exec switch_root /root "$init" "$@"
  '';
in
makeInitrd {
  contents = [
    {
      object = init;
      symlink = "/init";
    }
  ];
}
