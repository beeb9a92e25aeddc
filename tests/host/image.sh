#!/bin/bash
# Builds the Debian 13 guest of `./run test-host`. Run as root.
# Usage: unshare -m image.sh CACHE CHECKOUT [fresh | released | small | site]
# CACHE/base holds Debian and is reused. CACHE/disk.img is rebuilt, with CHECKOUT installed as docs/reference/installation.md describes.
# A later run with a third argument builds CACHE/fresh.img or CACHE/released.img, for ssh_checks.py, or CACHE/site.img for two_sites.py.
set -euo pipefail
cache=$(realpath -m "$1")
checkout=$(realpath "$2")
base=$cache/base
RELEASED=8cf0ff64
PACKAGES="systemd systemd-sysv udev dbus libpam-systemd linux-image-cloud-amd64 initramfs-tools zstd kmod e2fsprogs procps
    docker.io docker-cli apparmor runc busybox-static containernetworking-plugins iptables nftables iproute2
    python3-venv ca-certificates curl openssh-server wireguard-tools xfsprogs restic systemd-timesyncd"

# Runs a command in a chroot. The private mount namespace leaves no mounts behind.
inside() {
    unshare -m sh -c 'mount -t proc proc "$0/proc" && exec chroot "$0" "$@"' "$1" \
        env HOME=/root LANG=C.UTF-8 PATH=/usr/local/bin:/usr/sbin:/usr/bin DEBIAN_FRONTEND=noninteractive PIP_FIND_LINKS= "${@:2}"
}

base() {
    [ "$(cat "$cache/base.done" 2> /dev/null)" != "$PACKAGES" ] || return 0
    # Packages that were only appended to the list do not need a new base.
    if [ -s "$cache/base.done" ] && [[ $PACKAGES == "$(cat "$cache/base.done") "* ]]; then
        cp /etc/hosts "$base/etc/hosts"
        # shellcheck disable=SC2086
        if inside "$base" apt-get install -y --no-install-recommends $PACKAGES; then
            echo "$PACKAGES" > "$cache/base.done"
            return 0
        fi
    fi
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Origin: Debian' 'Label: Debian' | sed -n 1p)
    [ -n "$mirror" ] || { echo "apt lists no Debian mirror. Configure one and run apt-get update." >&2; exit 1; }
    rm -rf --one-file-system "$base" "$cache/base.done"
    unshare -m debootstrap --variant=minbase trixie "$base" "$mirror"
    printf '#!/bin/sh\nexit 101\n' > "$base/usr/sbin/policy-rc.d"
    chmod +x "$base/usr/sbin/policy-rc.d"
    echo force-unsafe-io > "$base/etc/dpkg/dpkg.cfg.d/fast"
    cp /etc/hosts "$base/etc/hosts"
    # shellcheck disable=SC2086
    inside "$base" apt-get install -y --no-install-recommends $PACKAGES
    inside "$base" apt-get install -y --no-install-recommends systemd-resolved
    inside "$base" apt-get clean
    echo "$PACKAGES" > "$cache/base.done"
}

# Mounts a throwaway copy of the base at $root. The caller has a private mount namespace.
overlay() {
    root=$cache/$1/root
    rm -rf --one-file-system "${cache:?}/$1"
    mkdir -p "$cache/$1"/{root,upper,work}
    mount -t overlay overlay -o "lowerdir=$base,upperdir=$cache/$1/upper,workdir=$cache/$1/work" "$root"
}

# CACHE/wheels gets the checkout's archives for -wheels, and its Debian package.
package() {
    mkdir -p "$cache/wheels"
    rm -f "$cache"/wheels/nomadpy*
    (cd "$checkout" && "${NOMADPY_VENV:-.venv}/bin/python" -c '
import pathlib, sys
from nomadpy.provisioning.software import offline
wheels = pathlib.Path(sys.argv[1])
offline.save_for_offline_hosts(print, wheels, ["x86_64"])
offline.build_debian_package("x86_64", wheels, wheels).rename(wheels / "nomadpy.deb")' "$cache/wheels")
}

# This runs in a chroot, where it takes seconds; under software emulation it takes minutes.
install_package() {
    cp "$cache/wheels/nomadpy.deb" "$root/root"
    inside "$root" sh -ec 'apt-get install -y /root/nomadpy.deb; rm /root/nomadpy.deb'
}

# A server without nomadpy or its packages. apt finds them in a local repository.
fresh() {
    overlay guest
    cp --remove-destination /etc/resolv.conf /etc/hosts "$root/etc/"
    inside "$root" sh -ec '
        needed="docker.io docker-cli runc containernetworking-plugins nftables wireguard-tools restic"
        apt-get purge -y --autoremove $needed
        apt-get update
        mkdir -p /srv/apt/partial
        apt-get install -y --download-only --no-install-recommends -o Dir::Cache::archives=/srv/apt \
            $needed conntrack haproxy keepalived rsync
        cd /srv/apt
        for download in *.deb; do
            # Decompressing is slow under emulation too.
            file=${download%%_*}.deb
            dpkg-deb -R "$download" tree && dpkg-deb -Znone -b tree "$file" >&2
            rm -r tree "$download"
            dpkg-deb -f "$file"
            printf "Filename: ./%s\nSize: %s\nSHA256: %.64s\n\n" "$file" "$(stat -c %s "$file")" "$(sha256sum "$file")"
        done > Packages
        echo "deb [trusted=yes] file:/srv/apt ./" > /etc/apt/sources.list
        rm -r /var/lib/apt/lists/*'
    disk fresh
}

# The last release, installed on the guest's Python with this machine's resolver, CA certificates and pip configuration.
released() {
    overlay guest
    git -C "$checkout" archive --prefix=released/ $RELEASED | tar -C "$root/tmp" -x
    cp --remove-destination /etc/resolv.conf /etc/hosts "$root/etc/"
    [ ! -f /etc/pip.conf ] || cp /etc/pip.conf "$root/etc/"
    cp /etc/ssl/certs/ca-certificates.crt "$root/tmp/ca.crt"
    inside "$root" env PIP_CERT=/tmp/ca.crt SSL_CERT_FILE=/tmp/ca.crt NODE_EXTRA_CA_CERTS=/tmp/ca.crt sh -ec '
        cd /tmp/released
        /usr/bin/python3 -m venv /opt/nomadpy
        /opt/nomadpy/bin/pip install --use-pep517 -r nomadpy/requirements.txt
        /opt/nomadpy/bin/pip install --no-deps .
        ln -s /opt/nomadpy/bin/nomadpy /usr/local/bin/nomadpy
        rm -r /tmp/released'
    disk released
}

# A server with every package, including the checkout's, which setup over SSH then finds installed.
site() {
    overlay guest
    cp --remove-destination /etc/resolv.conf /etc/hosts "$root/etc/"
    mkdir -p "$root/etc/systemd/system.conf.d"
    printf '[Manager]\nDefaultEnvironment=AWS_EC2_METADATA_DISABLED=true\n' > "$root/etc/systemd/system.conf.d/site.conf"
    inside "$root" sh -ec '
        apt-get update
        apt-get install -y --no-install-recommends conntrack haproxy keepalived rsync
        systemctl disable haproxy keepalived'
    install_package
    disk site
}

# The checkout with the ingress, for small_host.py.
small() {
    overlay guest
    cp --remove-destination /etc/resolv.conf /etc/hosts "$root/etc/"
    inside "$root" sh -ec 'apt-get update; apt-get install -y --no-install-recommends conntrack haproxy rsync; systemctl disable haproxy'
    install_package
    disk small
}

disk() {
    inside "$root" sh -ec '
        systemctl enable systemd-networkd systemd-resolved ssh
        ! command -v dockerd || systemctl enable docker
        systemctl mask apt-daily.timer apt-daily-upgrade.timer e2scrub_reap.service sshd-keygen.service ldconfig.service
        systemd-machine-id-setup
        /usr/lib/systemd/systemd-update-done'
    rm "$root/usr/sbin/policy-rc.d"
    ln -sf ../run/systemd/resolve/stub-resolv.conf "$root/etc/resolv.conf"
    echo guest > "$root/etc/hostname"
    printf '127.0.0.1 localhost guest\n::1 localhost\n' > "$root/etc/hosts"
    echo '/dev/vda / ext4 defaults 0 1' > "$root/etc/fstab"
    printf '[Match]\nMACAddress=52:54:00:00:00:01\n[Network]\nAddress=10.0.2.15/24\nGateway=10.0.2.2\nIPv6AcceptRA=no\nLinkLocalAddressing=no\n' \
        > "$root/etc/systemd/network/10-lan.network"
    [ -f "$cache/key" ] || ssh-keygen -q -t ed25519 -N '' -f "$cache/key"
    install -D -m 600 "$cache/key.pub" "$root/root/.ssh/authorized_keys"
    cp "$root"/boot/vmlinuz-* "$cache/vmlinuz"
    cp "$root"/boot/initrd.img-* "$cache/initrd"
    rm -f "$cache/$1.img"
    mke2fs -q -t ext4 -d "$root" "$cache/$1.img" 8G
    umount "$root"
    rm -rf --one-file-system "$cache/guest"
}

mkdir -p "$cache"
case ${3:-} in
    fresh) fresh ;;
    site) site ;;
    released) released ;;
    small) small ;;
    *)
        base
        package
        overlay guest
        install_package
        disk disk
        ;;
esac
