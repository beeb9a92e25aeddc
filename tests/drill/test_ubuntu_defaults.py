"""The README's commands on a Debian 13 host that imitates the defaults of Ubuntu 26.04 and Docker 29."""

import contextlib
import json

import pytest

from tests.support.drill.default_site import default_site

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

PASSWORD = "correct horse"
DOCKER_29 = {
    "features": {"containerd-snapshotter": True},
    "default-ulimits": {"nofile": {"Name": "nofile", "Soft": 1024, "Hard": 4096}},
}
UBUNTU = f"""
set -e
useradd --create-home ubuntu
install -D -m 644 /root/.ssh/authorized_keys /home/ubuntu/.ssh/authorized_keys
rm /root/.ssh/authorized_keys
echo 'ubuntu:{PASSWORD}' | chpasswd
echo 'ubuntu ALL=(ALL) ALL' >/etc/sudoers.d/ubuntu
ln -sf /usr/bin/sudo-rs /usr/bin/sudo
for program in /usr/lib/cargo/bin/coreutils/*; do
    name=${{program##*/}}
    # The lab's boot script needs an option of GNU's env.
    [ "$name" = env ] || [ ! -e "/usr/bin/$name" ] || /usr/bin/busybox ln -sf "$program" "/usr/bin/$name"
done
echo 'tmpfs /tmp tmpfs size=512m,nosuid,nodev' >>/etc/fstab
systemctl disable ssh.service
systemctl enable ssh.socket
"""


def rent(laptop):
    host = laptop.rent_server("h1", suite="trixie")
    host.install("sudo-rs", "rust-coreutils", "needrestart")
    host.write("/etc/docker/daemon.json", json.dumps(DOCKER_29))
    host.run(UBUNTU)
    host.reboot()
    assert "sudo-rs" in host.run("sudo --version")
    assert "GNU" not in host.run("cp --version")
    assert "io.containerd.snapshotter" in host.run("docker info")
    return contextlib.nullcontext([host])


def with_password(command):
    """Run a command in a terminal, and answer its prompt."""
    typing = f"until grep -q 'sudo password' ../output; do sleep 0.2; done; echo {PASSWORD}"
    return f"({typing}) | script -qefc '{command}' /dev/null"


def test_setup_a_deploy_an_update_and_a_reboot_work(tmp_path):
    with default_site(tmp_path, rent=rent) as site:
        init = site.init_command.replace("root@", "ubuntu@")
        site.init_command = with_password(f"{init} -open-firewall -yes")
        site.deploy()
        with site.step("Update"):
            site.change_code()
            site.nomadpy("up")
        with site.step("Reboot", outage=True):
            site.hosts[0].reboot()
