# Creates the disk of a machine: a new Debian system, except for /usr, which `boot.sh` takes from the host.
# Arguments: the image file, its size, the host name, and the SSH key with which root logs in to and from the machine.
# shellcheck shell=sh
image=$1 size=$2 name=$3 key=$4
root=$image.root
umask 022

mkdir "$root"
cd "$root" || exit
mkdir -p usr local/bin var/log/journal etc/ssh etc/systemd/system/multi-user.target.wants
mkdir -m 700 root root/.ssh
for directory in bin sbin lib lib64; do ln -s "usr/$directory" .; done

# Only what the host's programs cannot run without; none of its accounts, keys or enabled units.
for file in alternatives containers dbus-1 ld.so.cache login.defs nsswitch.conf os-release pam.d protocols security services; do
  if [ -e "/etc/$file" ]; then cp -a "/etc/$file" etc; fi
done
# The machine's cgroup has no controllers, so Podman's default limit would fail every container.
mkdir -p etc/containers
printf '[containers]\npids_limit = 0\n' >etc/containers/containers.conf
cp /usr/share/base-passwd/passwd.master etc/passwd
cp /usr/share/base-passwd/group.master etc/group
echo 'sshd:*:100:65534::/run/sshd:/usr/sbin/nologin' >>etc/passwd
echo 'root:*:20000::::::' >etc/shadow
echo "$name" >etc/hostname
echo "127.0.0.1 localhost $name" >etc/hosts
touch disposable-disk etc/resolv.conf etc/subuid etc/subgid
# With an ID, this is no first boot, at which systemd would enable every unit that the host has installed.
systemd-id128 new >etc/machine-id

ssh-keygen -q -t ed25519 -N '' -f etc/ssh/ssh_host_ed25519_key
echo 'HostKey /etc/ssh/ssh_host_ed25519_key' >etc/ssh/sshd_config
printf 'StrictHostKeyChecking accept-new\nLogLevel ERROR\n' >etc/ssh/ssh_config
cp -p "$key" root/.ssh/id_ed25519
cp "$key.pub" root/.ssh/id_ed25519.pub
cp "$key.pub" root/.ssh/authorized_keys
ln -s /lib/systemd/system/ssh.service etc/systemd/system/multi-user.target.wants
for unit in console-getty ldconfig systemd-firstboot systemd-journal-catalog-update; do
  ln -s /dev/null "etc/systemd/system/$unit.service"
done

mke2fs -q -t ext4 -m 0 -E lazy_journal_init=1 -d "$root" "$image" "$size"
rm -r "$root"
