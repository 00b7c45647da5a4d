# The first process of a Kubernetes machine that is made of namespaces, in place of NixOS and systemd.
#
#   machine.sh DIRECTORY SEED ICEFIELD
#
# DIRECTORY/units has a file with the command of each unit. Their logs go to DIRECTORY.
set -eu
cd "$1"
mount --make-rprivate /
for path in /etc /var/lib /opt /usr/libexec; do
  own=$PWD/root$path
  mkdir -p "$own/changes" "$own/work"
  mount -t overlay overlay -o "lowerdir=$path,upperdir=$own/changes,workdir=$own/work" $path
done
for path in /run /var/log; do
  mount -t tmpfs tmpfs $path
done
# The kubelet changes these, and they are the whole computer's.
for setting in vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops kernel/keys/root_maxkeys kernel/keys/root_maxbytes; do
  cp /proc/sys/$setting "${setting##*/}"
  mount --bind "${setting##*/}" /proc/sys/$setting
done

# kubeadm asks systemd to restart the kubelet, which the loop below does anyway.
mkdir bin
printf '#!/bin/sh\nexit 0\n' >bin/systemctl
chmod +x bin/systemctl
PATH=$PWD/bin:$PATH

echo containerd >units/containerd
for unit in units/*; do
  (
    set +e
    while :; do
      if [ "$unit" = units/kubelet ]; then
        until [ -e /var/lib/kubelet/config.yaml ] && [ -e /var/lib/kubelet/kubeadm-flags.env ]; do sleep 0.2; done
        . /var/lib/kubelet/kubeadm-flags.env
        # No systemd manages cgroups here, and those of the computer must stay as they are.
        export KUBELET_KUBEADM_ARGS="$KUBELET_KUBEADM_ARGS --cgroup-driver=cgroupfs --cgroups-per-qos=false --enforce-node-allocatable= --fail-swap-on=false"
      fi
      set -f
      sh -fc "$(cat "$unit")"
      sleep 2
    done
  ) >"${unit##*/}.log" 2>&1 &
done
"$3" machine join --no-setup --seed "$2" --data /var/lib/icefield/agent >join.log 2>&1 || echo "exit code $?" >>join.log
wait
