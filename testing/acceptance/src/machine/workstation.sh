# Creates the disk of a workstation: a new Debian system, except for /usr, which `boot.sh` takes from the host. Argument: the image file.
# shellcheck shell=sh
image=$1
root=$image.root
umask 022

mkdir "$root"
cd "$root" || exit
mkdir -p usr local/bin var/log/journal etc/ssh etc/systemd/system/multi-user.target.wants
mkdir -m 700 root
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
touch etc/resolv.conf etc/subuid etc/subgid etc/ssh/sshd_config
ln -s /lib/systemd/system/ssh.service etc/systemd/system/multi-user.target.wants

mke2fs -q -t ext4 -m 0 -E lazy_journal_init=1 -d "$root" "$image" 6G
rm -r "$root"
