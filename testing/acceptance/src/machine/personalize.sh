# Does to a new disk what a provider's cloud-init does. It runs in a mount namespace of its own.
# Arguments: the image file, the host name, and the SSH key with which root logs in to and from the machine.
# shellcheck shell=sh
image=$1 name=$2 key=$3
umask 022
mount -o loop,noinit_itable "$image" /mnt
cd /mnt || exit

echo "$name" >etc/hostname
echo "127.0.0.1 localhost $name" >etc/hosts
[ -L etc/resolv.conf ] || : >etc/resolv.conf
touch disposable-disk
# With an ID, this is no first boot, at which systemd would enable every installed unit.
systemd-id128 new >etc/machine-id

ssh-keygen -q -t ed25519 -N '' -f etc/ssh/ssh_host_ed25519_key
echo 'HostKey /etc/ssh/ssh_host_ed25519_key' >>etc/ssh/sshd_config
printf 'StrictHostKeyChecking accept-new\nLogLevel ERROR\n' >etc/ssh/ssh_config
install -d -m 700 root/.ssh
cp -p "$key" root/.ssh/id_ed25519
cp "$key.pub" root/.ssh/id_ed25519.pub
cp "$key.pub" root/.ssh/authorized_keys
for unit in console-getty ldconfig systemd-firstboot systemd-journal-catalog-update; do
  ln -s /dev/null "etc/systemd/system/$unit.service"
done

cd /
umount /mnt
