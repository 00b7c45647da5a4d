# Runs a Ceph cluster in the working directory, on the IP address $1, until stdin closes. It prints a line when it is ready.
fsid=$(cat /proc/sys/kernel/random/uuid)
printf '[global]\nmon host = %s\n' "$1" > client.conf
cat client.conf - > ceph.conf <<END
fsid = $fsid
public addr = $1
cluster addr = $1
keyring = $PWD/keyring
admin socket =
run dir = $PWD
log file = /dev/null
mon cluster log to file = false
mon data = $PWD/mon
mon data avail crit = 0
osd data = $PWD/osd
osd objectstore = memstore
memstore device bytes = 4G
osd crush chooseleaf type = 0
osd pool default size = 1
paxos propose interval = 0.05
END
export CEPH_CONF="$PWD/ceph.conf"
{
    ceph-authtool -C client.keyring -g -n client.icefield --cap mon 'profile rbd' --cap osd 'profile rbd pool=data'
    cp client.keyring keyring
    ceph-authtool keyring -g -n mon. --cap mon 'allow *'
    ceph-authtool keyring -g -n client.admin --cap mon 'allow *' --cap osd 'allow *'
    ceph-authtool keyring -g -n osd.0 --cap mon 'allow profile osd' --cap osd 'allow *'
    monmaptool --create --addv a "[v2:$1:3300,v1:$1:6789]" --fsid "$fsid" monmap
    mkdir mon osd
    ceph-mon -i a --mkfs --monmap monmap
    setpriv --pdeathsig KILL ceph-mon -f -i a &
    ceph osd create "$fsid"
    ceph osd pool create data 1
    ceph-osd -i 0 --mkfs --osd-uuid "$fsid"
    setpriv --pdeathsig KILL ceph-osd -f -i 0 &
    timeout 300 rbd pool init data
} >&2
echo ready
cat
