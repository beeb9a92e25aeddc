"""LAN hosts with their own /etc, /run, D-Bus and Docker, on which real firewalls and systemd-resolved can run.

Their Debian packages are unpacked and never installed, because installing one starts its service on this machine.
"""

import contextlib
import fcntl
import functools
import json
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import BaseRequestHandler, ThreadingTCPServer, UDPServer

import dns.message
import dns.rrset

from nomadpy.agent.namespace_sockets import socket_in
from tests.support import docker_daemon, partners
from tests.support.lan_hosts import LanHost, lan
from tests.support.real_cluster import contained, group, isolated, job, on_node, shell
from tests.support.waiting import wait

OUTSIDE, OUTSIDE_NAME = "10.88.0.1", "outside.example.com"
PACKAGES = "ufw firewalld python3-firewall python3-nftables systemd-resolved libsystemd-shared"
SERVE = "mkdir -p $NOMAD_TASK_DIR/www; cd $NOMAD_TASK_DIR/www; echo $NOMAD_JOB_ID > index.html; exec busybox httpd -f -p $NOMAD_PORT_http"

_MOUNTS = """
mount --make-rshared /
mount -t tmpfs -o mode=755 run /run
mkdir -p /run/etc /run/etc-work /run/dbus /run/lock /var/lib/cni
mount -t tmpfs cni /var/lib/cni
mount -t overlay -o lowerdir="$1/usr:/usr" usr /usr
mount -t overlay -o lowerdir=/etc,upperdir=/run/etc,workdir=/run/etc-work etc /etc
rm -rf /etc/ufw /etc/firewalld /etc/docker /etc/hosts /etc/resolv.conf /etc/systemd/resolved.conf.d
cp -r "$1"/etc/* /etc
echo 127.0.0.1 localhost "$(hostname)" > /etc/hosts
echo nameserver "$2" > /etc/resolv.conf
echo ready
read line
"""
_BUS = """<busconfig><listen>unix:path=/run/dbus/system_bus_socket</listen><policy context="default">
<allow user="*"/><allow own="*"/><allow send_destination="*"/><allow receive_sender="*"/></policy></busconfig>"""


def unpacked_packages(name="host-services", packages=PACKAGES):
    root = partners.HOME / name
    partners.HOME.mkdir(parents=True, exist_ok=True)
    with (
        root.with_suffix(".lock").open("w") as lock,
        tempfile.TemporaryDirectory(dir=root.parent) as work,
    ):
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not root.exists():
            download = f"apt-get download -qq {packages}"
            partners.install(
                "sh", "-c", f"{download} || {{ apt-get update -qq && {download}; }}", cwd=work
            )
            tree = Path(work, "tree")
            for package in Path(work).glob("*.deb"):
                subprocess.run(["dpkg", "-x", package, tree], check=True)
            if (tree / "lib").exists():
                shutil.copytree(tree / "lib", tree / "usr/lib", symlinks=True, dirs_exist_ok=True)
            tree.rename(root)
    return root


class PrivateHost(LanHost):
    def __init__(self, root, name, number):
        command = ["unshare", "--mount", "sh", "-ec", _MOUNTS, "-", unpacked_packages(), OUTSIDE]
        self._holder = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self._holder.stdout.readline() == b"ready\n", "cannot set up the host's mounts"
        self._daemons = []
        self.wrapper = []
        self.files = Path(f"/proc/{self._holder.pid}/root")
        super().__init__(root, name, number)

    def _inside(self, *command):
        mounts = f"--mount=/proc/{self._holder.pid}/ns/mnt"
        environment = ("env", "-u", "DOCKER_HOST", "-u", "DBUS_SYSTEM_BUS_ADDRESS")
        return super()._inside(mounts, *environment, *self.wrapper, *command)

    def sh(self, script, *, check=True):
        done = subprocess.run(
            self._inside("sh", "-ec", script), capture_output=True, text=True, timeout=120
        )
        assert not (check and done.returncode), f"{script}: {done.stdout}{done.stderr}"
        return done.stdout.strip()

    def daemon(self, command):
        self._daemons.append(subprocess.Popen(self._inside(*command.split())))

    def start_dbus(self):
        (self.files / "run/bus.conf").write_text(_BUS)
        self.daemon("dbus-daemon --nofork --nosyslog --config-file=/run/bus.conf")
        wait((self.files / "run/dbus/system_bus_socket").exists, "D-Bus")

    def start_docker(self):
        self.daemon("dockerd --data-root /run/docker-data --storage-driver vfs --log-level error")
        path = str(self.files / "run/docker.sock")
        wait(lambda: docker_daemon.responds(path), "Docker")
        docker_daemon.import_image(path)

    def doctor(self, server):
        """Return the findings by check name."""
        command = f"{sys.executable} -m nomadpy doctor -json -config {self.config_dir} -token {server.admin_token()}"
        findings = {}
        for finding in json.loads(self.sh(f"{command} || [ $? = 1 ]")):
            print(*finding.values())
            findings.setdefault(finding["Check"], []).append(finding)
        return findings

    def listen(self, port):
        """Return a listening socket that stands for one of the host's own services."""
        listener = socket_in(str(self.namespace), socket.AF_INET, socket.SOCK_STREAM)
        listener.bind(("", port))
        listener.listen()
        return listener

    def close(self):
        self.sh("docker ps -q | xargs -r docker rm -f", check=False)
        for daemon in reversed(self._daemons):
            daemon.terminate()
            daemon.wait(60)
        self._holder.communicate()


class WebTask:
    """A task that serves its job's name over HTTP, and makes requests on demand."""

    def __init__(self, server, host, driver, mode, **service):
        self.name = f"{host.name}-{driver}-{mode}".replace("_", "-")
        self._server, self._host = server, host
        task = {
            "raw_exec": shell(SERVE),
            "exec": isolated(SERVE),
            "docker": contained(
                docker_daemon.IMAGE, SERVE, Config={"ports": ["http"]} if mode == "host" else {}
            ),
        }[driver]
        tasks = group(
            task,
            Networks=[{"Mode": mode, "DynamicPorts": [{"Label": "http"}]}],
            Meta={"nomadpy_public_ports": "http"},
            Services=[{"Name": self.name, "Provider": "nomad", "PortLabel": "http", **service}],
        )
        server.api().put(
            "/v1/jobs", {"Job": job(self.name, tasks, Constraints=[on_node(host.name)])}
        )

    @functools.cached_property
    def alloc(self):
        [stub] = wait(lambda: self._server.running(self.name), f"{self.name} to run")
        return self._server.api().get(f"/v1/allocation/{stub['ID']}")

    @property
    def port(self):
        return self.alloc["AllocatedResources"]["Shared"]["Ports"][0]["Value"]

    def sh(self, script):
        """Run a script in the network and file system of the task's own process."""
        state = self._host.data_dir / "alloc" / self.alloc["ID"] / ".nomadpy"
        pid = json.loads(wait(lambda: list(state.glob("*.process")), "the PID")[0].read_text())[
            "pid"
        ]
        command = [
            "nsenter",
            f"--target={pid}",
            "--net",
            "--mount",
            "--pid",
            "--root",
            "/bin/sh",
            "-c",
            script,
        ]
        done = subprocess.run(
            command, capture_output=True, text=True, timeout=60, env={"PATH": "/usr/bin:/bin"}
        )
        return done.stdout.strip()

    def fetch(self, address):
        return self.sh(f"busybox timeout 3 busybox wget -qO- http://{address}/")

    def reaches(self, address, expected):
        return wait(lambda: self.fetch(address) == expected, f"{self.name} to reach {address}")


class _Resolver(BaseRequestHandler):
    def handle(self):
        data, sock = self.request
        response = dns.message.make_response(dns.message.from_wire(data), recursion_available=True)
        if response.question[0].to_text() == f"{OUTSIDE_NAME}. IN A":
            response.answer.append(dns.rrset.from_text(f"{OUTSIDE_NAME}.", 0, "IN", "A", OUTSIDE))
        sock.sendto(response.to_wire(), self.client_address)


class _Website(BaseHTTPRequestHandler):
    def do_GET(self):
        self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\noutside")


@contextlib.contextmanager
def private_lan():
    """Like `lan`. The caller's namespace is "the outside", with a DNS server and a website at OUTSIDE_NAME."""
    with lan() as add_host, contextlib.ExitStack() as stack:
        for server in (
            UDPServer((OUTSIDE, 53), _Resolver),
            ThreadingTCPServer((OUTSIDE, 80), _Website),
        ):
            stack.enter_context(server)
            threading.Thread(target=server.serve_forever, daemon=True).start()
            stack.callback(server.shutdown)
        yield lambda name, number: stack.enter_context(
            contextlib.closing(add_host(name, number, PrivateHost))
        )
