#!/bin/bash
# Boot one host. This is the first process in the host's namespaces, and it becomes systemd. host.py sets the variables.
set -eu
umask 022
[ $$ = 1 ] || { echo "boot.sh must be the first process of a PID namespace" >&2; exit 1; }

ip link set lo up
ip link add eth0 address "$MAC" type veth peer name "$NAME" netns "$LAN"
ip link set eth0 up
ip address add "$ADDRESS6/64" dev eth0 nodad
ip route add default via "$GATEWAY6"
name_server=$GATEWAY6
if [ "$ADDRESS" != "$ADDRESS6" ]; then
    ip address add "$ADDRESS/24" dev eth0
    ip route add default via "$GATEWAY"
    name_server=$GATEWAY
fi
nsenter --net="$LAN" ip link set "$NAME" master lan up

mount -o loop,noinit_itable "$DISK" "$MOUNT_POINT"
cd "$MOUNT_POINT"
if [ ! -e etc/ssh/ssh_host_ed25519_key ]; then
    echo "$NAME" >etc/hostname
    printf '127.0.0.1 localhost\n127.0.1.1 %s\n' "$NAME" >etc/hosts
    if [ -L etc/resolv.conf ]; then
        mkdir -p etc/systemd/resolved.conf.d
        printf '[Resolve]\nDNS=%s\n' "$name_server" >etc/systemd/resolved.conf.d/lab.conf
    else
        echo "nameserver $name_server" >etc/resolv.conf
    fi
    tr -d - </proc/sys/kernel/random/uuid >etc/machine-id
    chroot . ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/ssh_host_ed25519_key
    sync -f .
fi

# The host gets no block device, and can change only the kernel settings of its own network namespaces.
mount -t sysfs -o ro sysfs sys
for path in dev run sys/fs/cgroup; do mount -t tmpfs -o mode=755 tmpfs $path; done
cp -a /dev/{null,zero,full,random,urandom,tty} dev
mkdir dev/pts
mount -t devpts -o newinstance,ptmxmode=666,gid=5 devpts dev/pts
ln -s pts/ptmx dev/ptmx
touch dev/lab.log
mount --bind "$LOG" dev/lab.log
mount -t proc proc proc
mount --bind proc/sys proc/sys
mount --bind proc/sys/net proc/sys/net
mount -o remount,bind,ro proc/sys
[ ! -e proc/sysrq-trigger ] || mount -o bind,ro proc/sysrq-trigger proc/sysrq-trigger
cat /proc/sys/kernel/random/uuid >run/boot_id
mount --bind run/boot_id proc/sys/kernel/random/boot_id

# The arguments are more mounts, as TYPE OPTIONS SOURCE TARGET.
while [ $# -gt 0 ]; do
    mkdir -p ".$4"
    mount -t "$1" -o "$2" "$3" ".$4"
    shift 4
done

pivot_root . mnt
cd /
hash -r
umount -l /mnt
mount --make-rshared /
echo isolated
# Debian 13's systemd boots with cgroup v1 only if it is forced to.
[ -e /sys/fs/cgroup/cgroup.controllers ] || set -- systemd.unified_cgroup_hierarchy=0 SYSTEMD_CGROUP_ENABLE_LEGACY_FORCE=1
exec env -i --default-signal container=lab $RESTRICT /lib/systemd/systemd "$@" </dev/null >>/dev/lab.log 2>&1
