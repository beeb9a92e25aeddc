"""Hosts on a private LAN, each a network namespace, for tests of `cluster init` and `cluster join`."""

import contextlib
import json
import os
import signal
import ssl
import subprocess
import sys
import tempfile
from pathlib import Path

from nomadpy.demo.client import ApiClient
from nomadpy.demo.leftovers import end_processes_of, remove_folder
from nomadpy.runtime.files.data_dir_lock import is_locked
from tests.support.network_namespaces import ip, own_network
from tests.support.real_cluster import group, job, on_node, shell
from tests.support.waiting import wait


class LanHost:
    prefix = "10.88.0"

    def __init__(self, root, name, number):
        self.name = name
        self.address = f"{self.prefix}.{number}"
        self.data_dir = root / name
        self.config_dir = self.data_dir / "config"
        self.namespace = root / f"{name}.net"
        self.namespace.touch()
        subprocess.run(["unshare", f"--net={self.namespace}", "true"], check=True)
        ip("link", "add", name, "type", "veth", "peer", "eth0", "netns", str(self.namespace))
        ip("link", "set", name, "master", "lan", "up")
        self.ip("link set lo up", "link set eth0 up")
        self._add_address()

    def _inside(self, *command):
        return ["nsenter", f"--net={self.namespace}", *command]

    def _add_address(self):
        self.ip(f"address add {self.address}/24 dev eth0", f"route add default via {self.prefix}.1")

    def ip(self, *lines):
        subprocess.run(
            self._inside("ip", "-batch", "-"), input="\n".join(lines), text=True, check=True
        )

    def change_address(self, number):
        self.ip(f"address del {self.address}/24 dev eth0")
        self.address = f"{self.prefix}.{number}"
        self._add_address()

    def configure(self, text, name="own.hcl"):
        self.config_dir.mkdir(parents=True, exist_ok=True)
        (self.config_dir / name).write_text(text)

    def nomadpy(self, *words, status=0):
        command = self._inside(sys.executable, "-m", "nomadpy", *map(str, words))
        done = subprocess.run(command, capture_output=True, text=True, timeout=300)
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout + done.stderr

    def cluster(self, *words, status=0):
        flags = ("-no-service", "-data-dir", self.data_dir)
        return self.nomadpy("cluster", *words, *flags, status=status)

    def init(self, *flags, status=0):
        return self.cluster("init", "-node", self.name, *flags, status=status)

    def join(self, server, *flags, role="client", status=0):
        token = wait(
            lambda: server.api().put("/v1/cluster/join-token", {"Role": role}), "a join token"
        )
        return self.cluster("join", token["Token"], *flags, status=status)

    def admin_token(self):
        return (self.config_dir / "admin.env").read_text().split("NOMAD_TOKEN=")[1].strip()

    def api(self, token=None):
        """A client that verifies the host's current address against its certificate."""
        context = ssl.create_default_context(cafile=next(self.config_dir.glob("nomad*-ca.pem")))
        return ApiClient(
            f"{self.address}:4646", context, token=self.admin_token() if token is None else token
        )

    def cli(self, *words, token=None):
        ca = next(self.config_dir.glob("nomad*-ca.pem"))
        target = ("-address", f"https://{self.address}:4646", "-ca-cert", ca)
        return self.nomadpy(*words, *target, "-token", token or self.admin_token())

    def node(self, name):
        return next((node for node in self.api().get("/v1/nodes") if node["Name"] == name), None)

    def running(self, job_id):
        allocs = self.api().get(f"/v1/job/{job_id}/allocations")
        return [a for a in allocs if (a["ClientStatus"], a["DesiredStatus"]) == ("running", "run")]

    def task_pid(self, job_id, token=None):
        """The PID that a job from `run_sleeper` wrote last, fetched from its client through this server."""
        api = self.api(token)
        [alloc] = api.get(f"/v1/job/{job_id}/allocations")
        return api.get(f"/v1/client/fs/cat/{alloc['ID']}", path="alloc/pid")

    def run_sleeper(self, job_id, node, **fields):
        task = shell("echo $$ > $NOMAD_ALLOC_DIR/pid; exec sleep 3600")
        spec = job(job_id, group(task, **fields), Datacenters=["*"], Constraints=[on_node(node)])
        self.api().put("/v1/jobs", {"Job": spec})
        wait(lambda: self.running(job_id), f"{job_id} to run")
        return wait(lambda: self.task_pid(job_id), f"the PID of {job_id}")

    def agent_pid(self):
        return json.loads((self.data_dir / "agent.lock").read_text())

    def stop(self, number=signal.SIGTERM):
        os.kill(self.agent_pid(), number)
        wait(lambda: not is_locked(self.data_dir), f"the agent of {self.name} to exit")

    def start(self):
        with (self.data_dir / "agent.log").open("ab") as log:
            command = self._inside("setsid", "-f", sys.executable, "-m", "nomadpy", "agent")
            subprocess.run(
                [*command, "-config", self.config_dir], stdout=log, stderr=log, check=True
            )

    def lose_disk(self):
        end_processes_of(self.data_dir)
        remove_folder(self.data_dir)


@contextlib.contextmanager
def lan():
    """Yield a function that adds a host, given its name and the last number of its address."""
    root = Path(tempfile.mkdtemp(prefix="nomadpy-lan-"))
    root.chmod(0o755)
    with own_network():
        ip("link", "add", "lan", "type", "bridge")
        # By default a bridge takes the lowest MAC address of its ports, which changes as hosts are added.
        ip("link", "set", "lan", "address", "02:00:00:00:00:01", "up")
        ip("address", "add", "10.88.0.1/24", "dev", "lan")
        try:
            yield lambda name, number, kind=LanHost: kind(root, name, number)
        finally:
            end_processes_of(root)
            for log in root.glob("*/agent.log"):
                print(f"--- {log}", *log.read_text().splitlines()[-40:], sep="\n")
            remove_folder(root)
