#!/bin/bash
# build.sh DIRECTORY SUITE SOURCE...: build the lab's disk images and apt repository. Run it in a mount namespace of its own.
set -euo pipefail
umask 022
out=$1 suite=$2 root=$1/root
shift 2

base="systemd systemd-sysv dbus libpam-systemd openssh-server sudo python3 iproute2 procps curl ca-certificates kmod tzdata jq git"
# These are installed on provisioned.img. All but busybox are what `cluster init` would install.
installed="docker.io runc containernetworking-plugins iptables nftables conntrack wireguard-tools haproxy keepalived restic
    rsync python3-pip-whl busybox-static"
# Since Debian 13, Docker's CLI is a separate package. This pattern matches nothing in other releases.
installed="$installed ?exact-name(docker-cli)"
# These are added on typical.img.
typical="systemd-resolved libnss-resolve ufw"
available="$installed $typical python3-venv nginx-light needrestart apparmor"
# Ubuntu 26.04 uses these by default. Debian has them since its release 13.
available="$available ?exact-name(sudo-rs) ?exact-name(rust-coreutils)"

download="apt-get install -qqy --download-only --no-install-recommends -o Dir::Cache::archives=/srv/apt $(printf '%q ' $available)"
mmdebstrap --quiet --variant=minbase --include="$base" \
    --customize-hook="mkdir -p \"\$1/srv/apt/partial\" && chroot \"\$1\" $download" "$suite" "$root" "$@"
mv "$root/srv/apt" "$out/apt"
cd "$out/apt"
# apt would decode the escaped colon of an epoch in a file name.
for file in *%*; do mv "$file" "${file//%/_}"; done
dpkg-scanpackages . >Packages

cd "$root"
mkdir -p srv/apt etc/systemd/system.conf.d
rm -f etc/resolv.conf etc/machine-id var/lib/dbus/machine-id etc/ssh/ssh_host_* etc/apt/sources.list.d/*
echo "deb [trusted=yes] file:/srv/apt ./" >etc/apt/sources.list
echo AWS_EC2_METADATA_DISABLED=true >etc/environment
printf '[Manager]\nDefaultEnvironment=AWS_EC2_METADATA_DISABLED=true\n' >etc/systemd/system.conf.d/lab.conf

# These units would act on the kernel, the console or the disks that hosts share with the machine.
for unit in systemd-{sysctl,binfmt,modules-load,pstore,remount-fs,random-seed,timesyncd}.service getty.target \
    {console-getty,getty-static,apparmor,e2scrub_reap}.service proc-sys-fs-binfmt_misc.automount systemd-journald-audit.socket \
    sys-kernel-{config,debug,tracing}.mount tmp.mount {apt-daily,apt-daily-upgrade,fstrim,e2scrub_all}.timer; do
    ln -sf /dev/null "etc/systemd/system/$unit"
done
cat >etc/systemd/system/lab-journal.service <<'END'
[Unit]
Description=Copy the journal to a file that survives a power cut
DefaultDependencies=no
After=systemd-journal-flush.service
IgnoreOnIsolate=yes

[Service]
ExecStart=journalctl --boot --follow --no-tail --no-hostname --output=short-precise
StandardOutput=append:/dev/lab.log

[Install]
WantedBy=sysinit.target
END
chroot . systemctl enable --quiet lab-journal
# In memory, the journal keeps working when a test fills the disk.
rm -rf var/log/journal

save() { mke2fs -q -t ext4 -m 0 -E lazy_itable_init=1,lazy_journal_init=1 -d "$root" "$out/$1.img" 16G; }
save fresh

install_packages() {
    printf '#!/bin/sh\nexit 101\n' >usr/sbin/policy-rc.d
    chmod +x usr/sbin/policy-rc.d
    DEBIAN_FRONTEND=noninteractive unshare --mount --net --pid --fork sh -ec '
        mount -t proc -o ro proc proc
        mount -o bind,ro ../apt srv/apt
        chroot . apt-get update -qq
        chroot . apt-get install -qqy --no-install-recommends -o Dpkg::Options::=--force-unsafe-io "$@"' - "$@"
    rm usr/sbin/policy-rc.d
}

install_packages $installed
chroot . systemctl disable haproxy keepalived
save provisioned

install_packages $typical
ln -sf ../run/systemd/resolve/stub-resolv.conf etc/resolv.conf
# Without /proc, ufw would leave out the rules for IPv6.
unshare --mount --net --pid --fork sh -ec '
    mount -t proc -o ro proc proc
    for port in 22 80 443; do chroot . ufw allow "$port/tcp"; done'
sed -i 's/^ENABLED=no/ENABLED=yes/' etc/ufw/ufw.conf
chroot . systemctl enable systemd-resolved ufw
save typical
rm -rf --one-file-system "$root"
