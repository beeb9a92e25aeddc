"""Drill hosts as people set them up: with Docker, shared mounts as under systemd, and a bind mount or a firewall."""

import json
import os
import shlex
from pathlib import Path

from nomadpy.agent.drivers.supervisor.process import remove_cgroups
from nomadpy.faults.task_processes import control_groups
from tests.support.drill.drill_hosts import Host
from tests.support.drill.drill_manual import wait
from tests.support.private_hosts import unpacked_packages

_BOOT = """
set -e
umount /var/lib/nomadpy
cat /proc/sys/kernel/random/uuid >/run/boot_id
mount --bind /run/boot_id /proc/sys/kernel/random/boot_id
mount --make-rshared /
mkdir -p /etc/docker
"""
BIND_MOUNT = "mkdir -p /var/lib/disk && mount --bind /var/lib/disk /var/lib/nomadpy"


def firewall_script():
    """Return a boot script that enables ufw. Installing its package would remove this machine's iptables-persistent."""
    return f"""
cd {shlex.quote(str(unpacked_packages()))}
for directory in /usr/sbin /usr/share /usr/lib; do
    mount -t overlay -o "lowerdir=$PWD$directory:$directory" ufw $directory
done
if [ ! -e /etc/ufw/configured ]; then
    rm -rf /etc/ufw
    cp -r --parents etc/ufw etc/default/ufw /
    cp usr/share/ufw/iptables/*.rules usr/share/ufw/ufw.conf /etc/ufw
    touch /etc/ufw/configured
fi
ufw default deny incoming && ufw default deny routed && ufw --force enable
"""


class DockerHost(Host):
    """at_boot: a script that runs at each boot, before Docker starts."""

    disk_size = "16g"

    def __init__(self, root, name, number, release, at_boot=""):
        super().__init__(root, name, number, release)
        self._at_boot = at_boot
        self._docker_cgroup = f"nomadpy-drill-{os.getpid()}-{name}"

    def start_services(self):
        """Do what systemd does after `power_on`."""
        self.run(_BOOT + self._at_boot)
        # Hosts share this machine's cgroup hierarchy. Everything else is Docker's default.
        settings = {
            "cgroup-parent": f"/{self._docker_cgroup}",
            "exec-opts": ["native.cgroupdriver=cgroupfs"],
        }
        self.write("/etc/docker/daemon.json", json.dumps(settings))
        self.start_docker()
        self.run("[ ! -e /etc/systemd/system/nomadpy.service ] || systemctl start nomadpy")

    def boot(self):
        """Start a host that lost power. Only its disk is left: its interfaces and firewall rules are gone."""
        self.replace_network()
        self.power_on()
        self.configure_network()
        self.start_services()

    def power_off(self):
        super().power_off()
        allocs = [path.name for path in self.disk.glob("lib/*/alloc/*-*")]
        for group in control_groups([self._docker_cgroup, *allocs]):
            remove_cgroups([path for path, _, _ in os.walk(group, topdown=False)])

    def start_docker(self):
        self.run("setsid -f dockerd >>/var/log/docker.log 2>&1")
        wait(
            lambda: not self.attempt("timeout 20 docker info").returncode, f"Docker on {self.name}"
        )

    def restart_docker(self):
        """Like `systemctl restart docker`, this stops every container."""
        self.run("kill $(cat /run/docker.pid)")
        wait(lambda: not self.pids("dockerd"), f"Docker to exit on {self.name}")
        self.start_docker()

    def kill_agent(self):
        """Kill the agent, and wait until the service manager has restarted it."""
        pid = self.run("cat /run/service.pid").strip()
        self.run(f"kill -KILL {pid}")
        restarted = f"! grep -qx {pid} /run/service.pid && ss -Hltn 'sport = :4646' | grep -q ."
        wait(lambda: not self.attempt(restarted).returncode, f"the agent of {self.name}")

    def path(self, path):
        """Return where this process finds one of the running host's files."""
        return Path(f"/proc/{self.pid}/root{path}")
