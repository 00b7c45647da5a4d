#!/bin/sh
# Creates the Ceph cluster, once, on hosts that run ceph.nix. Its keys go from host to host over SSH, and never into the Nix store.
#
#   ./bootstrap.sh /dev/sdb host-a=10.0.0.11 host-b=10.0.0.12 host-c=10.0.0.13
#
# The disk must be empty on every host: Ceph takes all of it.
set -eu
: "${2:?usage: bootstrap.sh DISK NAME=ADDRESS...}"
disk=$1
shift

# shellcheck disable=SC2029 # The second argument is the remote script.
on() { ssh "root@${1#*=}" "set -e; umask 077; cd /etc/ceph; $2"; }

monitors=
for host; do
    on "$host" "if [ -e ceph.client.admin.keyring ]; then echo '$host already belongs to a Ceph cluster' >&2; exit 1; fi"
    monitors="$monitors --addv ${host%=*} '[v2:${host#*=}:3300,v1:${host#*=}:6789]'"
done

keys=$(on "$1" "
    {
        ceph-authtool -C ceph.client.admin.keyring -g -n client.admin --cap mon 'allow *' --cap osd 'allow *' --cap mgr 'allow *'
        ceph-authtool -C ceph.client.icefield.keyring -g -n client.icefield --cap mon 'profile rbd' --cap osd 'profile rbd pool=vms'
        ceph-authtool -C mon.keyring -g -n mon. --cap mon 'allow *'
        cat ceph.client.*.keyring >> mon.keyring
        monmaptool --create --fsid \$(ceph-conf --lookup fsid) $monitors monmap
    } >&2
    tar c monmap *.keyring | base64")

for host; do
    name=${host%=*}
    echo "$keys" | on "$host" "
        base64 -d | tar x
        mkdir -p /var/lib/ceph/mon/ceph-$name
        ceph-mon --mkfs -i $name --monmap monmap --keyring mon.keyring
        rm monmap mon.keyring
        chown -R ceph:ceph /var/lib/ceph
        systemctl start ceph-mon-$name"
done

for host; do
    name=${host%=*}
    on "$host" "
        cd /var/lib/ceph
        mkdir -p mgr/ceph-$name bootstrap-osd
        ceph auth get-or-create mgr.$name mon 'allow profile mgr' osd 'allow *' mds 'allow *' > mgr/ceph-$name/keyring
        ceph auth get-or-create client.bootstrap-osd mon 'allow profile bootstrap-osd' > bootstrap-osd/ceph.keyring
        chown -R ceph:ceph .
        umask 022
        ceph-volume lvm create --no-systemd --data $disk
        systemctl start ceph-mgr-$name
        for osd in osd/ceph-*; do systemctl start ceph-osd-\${osd#*-}; done"
done

on "$1" "
    ceph config set mon auth_allow_insecure_global_id_reclaim false
    ceph osd pool create vms
    rbd pool init vms
    rados -p vms create icefield.allow-create
    ceph status"
