"""A cluster created by `cluster init` and `cluster join`, with a managed CA, per-node certificates and ACLs."""

from __future__ import annotations

import contextlib
import http.client
import os
import shutil
import signal
import ssl
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, ClassVar

from jepsen_style.cluster import HostDaemon, OwnCluster
from jepsen_style.equipment import Equipment
from jepsen_style.nemesis.voters import Voters
from jepsen_style.network import Hosts
from nomadpy.chaos.client import NodeClient, tls_context
from nomadpy.daemon.lock import LOCK_FILE, is_locked
from nomadpy.demo.client import until

HTTP_PORT, RPC_PORT = 4646, 4647
TIMEOUT_S = 180.0

# A client that is marked down loses its tasks legitimately, which would hide a lifecycle bug from `survive`.
_SERVER = 'server {\n  heartbeat_grace = "5m"\n}\n'


class ManagedCa(Equipment):
    """Selects `ManagedCluster`. Nodes use the default ports, so each one needs its own host."""

    need: ClassVar[str] = "managed-ca"
    about: ClassVar[str] = "a cluster created by `cluster init` and `cluster join`"

    @classmethod
    def missing(cls) -> str:
        return Hosts.missing()

    def up(self, cluster: OwnCluster) -> None:
        pass

    def configure(self, node: HostDaemon) -> None:
        node.http_port, node.rpc_port = HTTP_PORT, RPC_PORT
        node.config_file = node.folder / "config"


class _TrackingClient(NodeClient):
    """Looks up the node's address and reloads the CA file for each connection, because faults change both."""

    def __init__(self, host: HostDaemon, ca_file: Path, timeout_s: float) -> None:
        super().__init__(host.name, host.http, None, timeout_s)
        self._host = host
        self._ca_file = ca_file

    def _open(self, timeout_s: float) -> http.client.HTTPConnection:
        self.address = self._host.http
        self._tls: ssl.SSLContext | None = tls_context(str(self._ca_file), "", "")
        return super()._open(timeout_s)


class ManagedCluster(OwnCluster):
    """Enrolls each node with the real commands, then restarts it as a child process so that faults can target it."""

    @property
    def ca_file(self) -> Path:
        """The operator's copy of the CA certificate."""
        return self.folder / "operator-ca.pem"

    def prepare(self) -> None:
        self._prepare_hosts()
        first, *others = self.hosts.values()
        self._enroll(first, "init", "-server")
        shutil.copy(ca_file_of(first), self.ca_file)
        admin = (first.config_file / "admin.env").read_text(encoding="utf-8")
        self.token = admin.partition("NOMAD_TOKEN=")[2].strip()
        self.adopt(first)
        self.await_leader(seconds=TIMEOUT_S)
        voters = Voters(self)
        voters.hurry()
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(self.join, others))
        for host in others:
            self.adopt(host)
        voters.await_all()

    def join(self, host: HostDaemon) -> None:
        """Run `cluster join` on a host. Its agent runs in the background until `adopt` or `stop_background`."""
        created = self.request("PUT", "/v1/cluster/join-token", {"Role": host.role})
        self._enroll(host, "join", created["Token"])

    def _enroll(self, host: HostDaemon, *arguments: str) -> None:
        host.config_file.mkdir(parents=True)
        docker = (
            f'plugin "docker" {{\n  config {{\n    endpoint = "{self._docker_host}"\n  }}\n}}\n'
        )
        # Later files override earlier ones.
        for name, text in (
            ("kit.hcl", _SERVER if host.role == "server" else docker),
            ("run.hcl", self._extra[host.role] + host.extra),
        ):
            (host.config_file / name).write_text(text, encoding="utf-8")
        flags = ["-node", host.name, "-no-service", "-raw-exec"]
        flags += ["-data-dir", str(host.data), "-config-dir", str(host.config_file)]
        if host.name in self.hosts:
            inside, environment = self._before_start(host.name)
        else:
            inside, environment = self.network.inside(host.name), {}
        self._run(inside, environment, "cluster", *arguments, *flags)

    def stop_background(self, host: HostDaemon) -> None:
        """Stop the agent that `cluster init` or `cluster join` started, and keep its log."""
        if is_locked(host.data):
            with contextlib.suppress(ProcessLookupError):
                os.kill(int((host.data / LOCK_FILE).read_text(encoding="ascii")), signal.SIGTERM)
            until(lambda: not is_locked(host.data), seconds=TIMEOUT_S, what=f"{host.name} to exit")
        with contextlib.suppress(FileNotFoundError), host.log_file.open("ab") as log:
            log.write((host.data / "agent.log").read_bytes())

    def adopt(self, host: HostDaemon) -> None:
        """Replace a node's background agent with a child process."""
        self.stop_background(host)
        for one in self._equipment:
            one.after_stop(host.name)
        self.start_node(host.name)

    def add_spare(self) -> HostDaemon:
        """Create a host for a client outside the workload's node pool. The caller joins and stops it."""
        self.request("PUT", "/v1/node/pools", {"Name": "spare"})
        name = f"spare-{len(list(self.folder.glob('spare-*'))) + 1}"
        spare = HostDaemon(name, "client", self.folder / name, HTTP_PORT, RPC_PORT)
        spare.folder.mkdir()
        spare.config_file = spare.folder / "config"
        spare.extra = 'client {\n  node_pool = "spare"\n}\n'
        assert isinstance(self.network, Hosts)
        self.network.add_host(name)
        self.network.configure(spare)
        return spare

    def logs(self) -> dict[str, str]:
        return super().logs() | {
            file.parent.name: file.read_text(encoding="utf-8", errors="replace")
            for file in self.folder.glob("spare-*/agent.log")
        }

    def client(self, name: str, timeout_s: float = 5.0) -> NodeClient:
        return self.client_of(self.hosts[name], timeout_s)

    def client_of(self, host: HostDaemon, timeout_s: float = 5.0) -> NodeClient:
        """Return a client with the management token for any host, including a spare."""
        client = _TrackingClient(host, self.ca_file, timeout_s)
        client.headers["X-Nomad-Token"] = self.token
        return client

    def request(self, method: str, path: str, body: Any = None) -> Any:
        """Retry a request until a server accepts it, and return the response. Raises TimeoutError."""
        found = until(
            lambda: Voters(self).ask(method, path, body),
            seconds=TIMEOUT_S,
            what=f"{method} {path} to succeed",
            every_s=0.25,
        )
        return [] if found is True else found

    def cli(self, server: str, *arguments: str) -> None:
        """Run a nomadpy command against a server as the operator. Raises RuntimeError if it fails."""
        environment = {
            "NOMAD_ADDR": f"https://{self.hosts[server].http}",
            "NOMAD_CACERT": str(self.ca_file),
            "NOMAD_TOKEN": self.token,
        }
        self._run([], environment, *arguments)

    def _run(self, inside: list[str], environment: dict[str, str], *arguments: str) -> None:
        inherited = {k: v for k, v in os.environ.items() if not k.startswith("NOMAD_")}
        # Later arguments may include a join token.
        command = f"`nomadpy {' '.join(arguments[:2])}`"
        try:
            done = subprocess.run(
                [*inside, sys.executable, "-m", "nomadpy", *arguments],
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                cwd=self.folder,
                env=inherited | environment,
                timeout=TIMEOUT_S,
            )
        except subprocess.TimeoutExpired as error:
            output = (error.stdout or b"").decode(errors="replace").strip()
            raise RuntimeError(f"{command} timed out after {TIMEOUT_S:g} s: {output}") from None
        if done.returncode:
            raise RuntimeError(f"{command} failed: {done.stderr.strip()}")


def ca_file_of(host: HostDaemon) -> Path:
    """Return the file with the CAs that a node trusts."""
    return host.config_file / "nomad-agent-ca.pem"
