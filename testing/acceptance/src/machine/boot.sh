# Boots a machine. It runs in a mount namespace of its own, so the mounts and the loop device go away with the machine.
# Arguments: the image file, the host name, the network namespace, the directory of an empty cgroup, and, except for a workstation, the
# directory that `testing/debian-machine` has made.
# shellcheck shell=sh
image=$1 name=$2 network=$3 cgroup=$4 debian=$5

# The machine gets cgroup v2, also where the host has both versions.
echo $$ >"$cgroup/cgroup.procs"
umount --recursive /sys/fs/cgroup
mount -t cgroup2 cgroup2 /sys/fs/cgroup

# systemd-nspawn keeps files by the machine's name in /run, and machines of other tests have the same names.
exec 3<"$network"
mount -t tmpfs tmpfs /run
root=/run/root
mkdir $root
mount -o loop,noinit_itable "$image" $root
if [ -n "$debian" ]; then
  mount --mkdir -o bind,ro "$debian/mirror" $root/srv/mirror
  mount -o bind,ro "$debian/opt" $root/opt
else
  mount -o bind,ro /usr $root/usr
  mount --bind $root/local $root/usr/local
fi

# The network namespace outlives a power cut, but what the machine has configured in it must not.
# shellcheck disable=SC2016
nsenter --net=/proc/self/fd/3 sh -ec '
  nft flush ruleset
  conntrack --flush
  for link in $(ip -brief link | grep -o "^ice-[^@ ]*"); do ip link delete "$link" || true; done
  ip address flush dev lo label lo:ice
  ip route flush proto 77
  echo 0 >/proc/sys/net/ipv4/ip_forward'

# Programs in the machine may mount a /proc, as sandboxes do, only if it has one in which nothing is hidden.
mkdir /run/proc
mount -t proc proc /run/proc

export SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1 SYSTEMD_NSPAWN_API_VFS_WRITABLE=network SYSTEMD_SECCOMP=0
exec nsenter --net=/proc/self/fd/3 systemd-nspawn --quiet --boot --directory $root --machine "$name" --register=no --keep-unit \
  --network-namespace-path /proc/self/ns/net --console=pipe --resolv-conf=off --timezone=off --link-journal=no \
  --capability CAP_NET_ADMIN --bind /run/proc:/run/host-proc --bind /dev/fuse
