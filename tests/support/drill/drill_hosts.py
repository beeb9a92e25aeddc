"""Hosts on a private LAN, each with its own network, mount, PID and UTS namespaces.

A host's /etc, /opt, /usr/local, /var/lib, /var/log and /run are its own, so commands run with their default paths
and never change this machine. `systemctl` is the stand-in in this directory.
"""

import contextlib
import os
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path

import psutil

from nomadpy.demo.leftovers import remove_folder
from tests.support.drill.drill_releases import DEPENDENCIES, SITE_PACKAGES
from tests.support.network_namespaces import ip, own_network

GATEWAY = "10.88.0.1"
ENVIRONMENT = {
    "PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "LANG": "C.UTF-8",
    "AWS_EC2_METADATA_DISABLED": "true",
    "PIP_CONFIG_FILE": os.devnull,
    "PIP_DISABLE_PIP_VERSION_CHECK": "1",
    "PIP_COMPILE": "false",
}

# The first process of the PID namespace. It reaps orphans, and exits with the test when its input closes.
_BOOT = """
set -e
overlay() {
    mkdir -p "$DISK/upper$1" "$DISK/work$1"
    mount -t overlay overlay -o "lowerdir=$2,upperdir=$DISK/upper$1,workdir=$DISK/work$1" "$1"
}
mount --bind "$SITE_PACKAGES" "$DISK/dependencies"
overlay /opt "$OPT:/opt"
for directory in /etc /usr/local; do overlay $directory $directory; done
mount --bind "$DISK/lib" /var/lib
mount --bind "$DISK/log" /var/log
mount -t tmpfs -o mode=755 tmpfs /run
mkdir -p /run/systemd/system /etc/systemd/system /etc/nomadpy /var/lib/nomadpy "$DEPENDENCIES"
mount --bind "$DISK/data" /var/lib/nomadpy
mount --bind -o ro "$DISK/dependencies" "$DEPENDENCIES"
[ -e /opt/nomadpy/current ] || ln -sfn /opt/nomadpy/bin/nomadpy /usr/local/bin/nomadpy
ln -sfn "$DISK/systemctl" /usr/local/bin/systemctl
hostname "$NAME"
rm -f /etc/hosts /etc/resolv.conf
echo "127.0.0.1 localhost $NAME" >/etc/hosts
touch /etc/resolv.conf
echo booted
read -r
"""


class Host:
    """home: the operator's working directory. data: /var/lib/nomadpy, on a small file system of its own."""

    disk_size = "512m"

    def __init__(self, root, name, number, release):
        self.name, self.address, self._release = name, f"10.88.0.{number}", release
        self.disk = root / name
        self.home, self.data = self.disk / "home", self.disk / "data"
        self.config = self.disk / "upper/etc/nomadpy"
        _mount_tmpfs(self.disk, self.disk_size)
        _mount_tmpfs(self.data, "512m")
        for directory in ("home", "lib", "log", "dependencies"):
            (self.disk / directory).mkdir()
        shutil.copy(Path(__file__).with_name("systemctl"), self.disk)
        self._network = self.disk / "network"
        self._network.touch()
        self._mac = f"02:00:00:00:00:{number:02x}"
        self._create_network()
        self.power_on()
        self.configure_network()

    @property
    def pid(self):
        """This machine's PID of the host's first process."""
        return self._init.pid

    @property
    def is_on(self):
        return self._machine.returncode is None

    def _create_network(self):
        subprocess.run(["unshare", f"--net={self._network}", "true"], check=True)
        peer = ("peer", "eth0", "address", self._mac, "netns", str(self._network))
        ip("link", "add", self.name, "type", "veth", *peer)

    def replace_network(self):
        """Give a host that is powered off an empty network namespace."""
        ip("link", "delete", self.name)
        subprocess.run(["umount", self._network], check=True)
        self._create_network()

    def configure_network(self):
        self.run("ip link set lo up && ip link set eth0 up")
        self.change_address(self.address.rpartition(".")[2])

    def power_on(self):
        """Boot the host, without starting the agent."""
        variables = {
            "NAME": self.name,
            "DISK": self.disk,
            "OPT": self._release.opt,
            "SITE_PACKAGES": SITE_PACKAGES,
            "DEPENDENCIES": DEPENDENCIES,
        }
        unshare = ["unshare", "--mount", "--uts", "--pid", "--kill-child", "--mount-proc"]
        self._machine = subprocess.Popen(
            ["nsenter", f"--net={self._network}", *unshare, "bash", "-c", _BOOT],
            env=ENVIRONMENT | variables,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )
        output = self._machine.stdout.readline()
        assert output == b"booted\n", f"{self.name} did not boot: {output}"
        (self._init,) = psutil.Process(self._machine.pid).children()
        ip("link", "set", self.name, "master", "lan", "up")

    def power_off(self):
        """Disconnect first, so that peers get no resets, and then kill every process."""
        if self.is_on:
            ip("link", "set", self.name, "nomaster")
            self._init.send_signal(signal.SIGKILL)
            self._machine.communicate()

    def change_address(self, number):
        self.address = f"10.88.0.{number}"
        self.run(
            f"ip -4 address flush dev eth0 && ip address add {self.address}/24 dev eth0"
            f" && ip route add default via {GATEWAY}"
        )

    def attempt(self, script, timeout_s=600):
        """Run a script as root. The result's stdout includes stderr."""
        enter = ["nsenter", f"--target={self._init.pid}", "--net", "--mount", "--uts", "--pid"]
        return subprocess.run(
            [*enter, "bash", "-c", f"cd {self.home}\n{script}"],
            env=ENVIRONMENT | {"HOME": str(self.home)},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=timeout_s,
        )

    def run(self, script):
        done = self.attempt(script)
        assert done.returncode == 0, f"{self.name}: {script}\n{done.stdout}"
        return done.stdout

    def write(self, path, text):
        self.run(f"cat >{path} <<'END_OF_FILE'\n{text.rstrip()}\nEND_OF_FILE")

    def processes(self):
        """Return the host's processes, parents first."""
        try:
            return self._init.children(recursive=True)
        except psutil.NoSuchProcess:
            return []

    def pids(self, argument):
        """Return this machine's PIDs of the host's processes that have this command-line argument."""
        pids = set()
        for process in self.processes():
            with contextlib.suppress(psutil.Error):
                if argument in process.cmdline():
                    pids.add(process.pid)
        return pids

    def journal(self):
        file = self.disk / "log/nomadpy.log"
        return file.read_text() if file.exists() else ""

    def fill_disk(self):
        self.run("cat /dev/zero >/var/lib/nomadpy/filler; test -s /var/lib/nomadpy/filler")

    def free_disk(self):
        self.run("rm /var/lib/nomadpy/filler")


def _mount_tmpfs(directory, size):
    directory.mkdir()
    subprocess.run(
        ["mount", "-t", "tmpfs", "-o", f"size={size},mode=755", "tmpfs", directory], check=True
    )


@contextlib.contextmanager
def lan(logs):
    """Yield a function that adds a host, given its name and release. The hosts' journals are saved in `logs`."""
    root = Path(tempfile.mkdtemp(prefix="nomadpy-drill-"))
    root.chmod(0o755)
    hosts = []

    def add(name, release, kind=Host, **options):
        hosts.append(kind(root, name, 11 + len(hosts), release, **options))
        return hosts[-1]

    with own_network():
        ip("link", "add", "lan", "type", "bridge")
        # By default a bridge takes the lowest MAC address of its ports, which changes as hosts are added.
        ip("link", "set", "lan", "address", "02:00:00:00:00:01", "up")
        ip("address", "add", f"{GATEWAY}/24", "dev", "lan")
        try:
            yield add
        finally:
            for host in hosts:
                host.power_off()
                (logs / f"{host.name}.log").write_text(host.journal())
                for log in host.disk.glob("log/docker.log"):
                    shutil.copy(log, logs / f"{host.name}-docker.log")
            remove_folder(root)
