"""Runs real agents on loopback for the demo, the tests, and the fault injection kit.

Nothing is simulated. Each node is a separate process with its own data directory, and all of them use mutual TLS.
"""

import contextlib
import os
import signal
import socket
import subprocess
import sys
from pathlib import Path
from typing import Any

from nomadpy.demo.client import ApiClient, ApiError, until
from nomadpy.demo.forked import ForkedNode, can_fork
from nomadpy.pki.issuing import write_ca, write_certificate
from nomadpy.runtime.clock import SystemClock

HOST = "127.0.0.1"
STOP_TIMEOUT_S = 15.0


def free_ports(count: int) -> list[int]:
    """Return ports that are currently unused."""
    with contextlib.ExitStack() as stack:
        sockets = [stack.enter_context(socket.socket()) for _ in range(count)]
        for sock in sockets:
            sock.bind((HOST, 0))
        return [sock.getsockname()[1] for sock in sockets]


def is_free(port: int) -> bool:
    """Return whether a node could listen on this loopback port."""
    with socket.socket() as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            sock.bind((HOST, port))
        except OSError:
            return False
        return True


class Daemon:
    """One node's process. It can be killed and restarted with the same data."""

    def __init__(
        self, name: str, role: str, folder: Path, http: int, rpc: int, *, forked: bool = False
    ) -> None:
        """With `forked`, start the node by forking this process, unless that has other threads."""
        self.name = name
        self.role = role
        self.folder = folder
        self.http_port = http
        self.rpc_port = rpc
        self.config_file = folder / "agent.hcl"
        self.log_file = folder / "agent.log"
        self.process: subprocess.Popen[bytes] | ForkedNode | None = None
        self._forked = forked

    @property
    def http(self) -> str:
        """The API address, as host:port."""
        return f"{HOST}:{self.http_port}"

    @property
    def pid(self) -> int:
        """The process ID. Raises RuntimeError if the daemon is not running."""
        if self.process is None or self.process.poll() is not None:
            raise RuntimeError(f"{self.name} is not running; see {self.log_file}")
        return self.process.pid

    def start(self, *, env: dict[str, str] | None = None) -> None:
        """Start the process, appending to its existing log file."""
        if self._forked and can_fork():
            self.process = ForkedNode(self.config_file, self.log_file)
            return
        with self.log_file.open("ab") as log:
            self.process = subprocess.Popen(
                [sys.executable, "-m", "nomadpy", "agent", "-config", str(self.config_file)],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self.folder,
                env={**os.environ, **(env or {})},
                start_new_session=True,
            )

    def kill(self) -> None:
        """Send SIGKILL to simulate a power failure, and wait for the process to exit."""
        if self.process is not None and self.process.poll() is None:
            self.process.send_signal(signal.SIGKILL)
            self.process.wait()

    def stop(self) -> int | None:
        """Send SIGTERM, then SIGKILL if the process does not exit. Returns its exit code."""
        if self.process is None:
            return None
        if self.process.poll() is None:
            self.process.terminate()
            try:
                self.process.wait(STOP_TIMEOUT_S)
            except subprocess.TimeoutExpired, TimeoutError:
                self.kill()
        return self.process.returncode

    def log_text(self) -> str:
        """Return the full log."""
        return self.log_file.read_text(encoding="utf-8", errors="replace")


def _proxy_address(daemon: Daemon) -> str:
    """Clients on one machine proxy the same ports, so each one after the first gets its own loopback address."""
    number = daemon.name.rpartition("-")[2]
    address = "" if number == "1" else f'    "proxy.addresses" = "127.0.0.{number}"\n'
    return f'  options {{\n{address}    "proxy.port" = "{daemon.rpc_port}"\n  }}\n'


class LocalCluster:
    """Servers and clients on this machine. As a context manager, it stops every process it started on exit."""

    def __init__(
        self,
        folder: Path,
        *,
        servers: int = 3,
        clients: int = 3,
        docker_host: str = "",
        server_extra: str = "",
        client_extra: str = "",
        plain_http: int = 0,
        forked: bool = False,
    ) -> None:
        """`docker_host` is the Docker endpoint ("" for the default), and each `*_extra` is additional configuration.

        `plain_http` is the first client's API port and turns off API TLS for browsers. Use 0 for mutual TLS. See Daemon
        for `forked`.
        """
        self.folder = folder
        self._extra = {"server": server_extra, "client": client_extra}
        self._docker_host = docker_host
        self._plain_http = plain_http
        self.certificates = folder / "certificates"
        self.token = ""
        """The secret ID for API calls, or "" if ACLs are disabled."""
        ports = free_ports(2 * (servers + clients))
        self.servers: list[Daemon] = []
        self.clients: list[Daemon] = []
        for number in range(servers + clients):
            role = "server" if number < servers else "client"
            daemons = self.servers if role == "server" else self.clients
            name = f"{role}-{len(daemons) + 1}"
            home = folder / name
            http = plain_http if name == "client-1" and plain_http else ports[2 * number]
            daemons.append(Daemon(name, role, home, http, ports[2 * number + 1], forked=forked))

    def __enter__(self) -> LocalCluster:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    # -- files --------------------------------------------------------------------------------------------

    def prepare(self) -> None:
        """Create the CA, the certificates for each role, and each node's configuration."""
        now_ns = SystemClock().now_ns()
        self.certificates.mkdir(parents=True, mode=0o700)
        ca, ca_key = write_ca(self.certificates, now_ns=now_ns)
        for role in ("server", "client", "cli"):
            write_certificate(self.certificates, ca, ca_key, role, now_ns=now_ns)
        for daemon in (*self.servers, *self.clients):
            daemon.folder.mkdir(parents=True)
            daemon.config_file.write_text(self.configuration(daemon), encoding="utf-8")

    def configuration(self, daemon: Daemon) -> str:
        """The node's configuration, in HCL as an operator would write it."""
        addresses = ", ".join(f'"{HOST}:{server.rpc_port}"' for server in self.servers)
        certificates = self.certificates
        if daemon.role == "server":
            role = (
                f"server {{\n  enabled          = true\n  bootstrap_expect = {len(self.servers)}\n"
                f"  retry_join       = [{addresses}]\n}}\n"
            )
        else:
            role = f"client {{\n  enabled = true\n  servers = [{addresses}]\n{_proxy_address(daemon)}}}\n"
            role += 'plugin "raw_exec" {\n  config {\n    enabled = true\n  }\n}\n'
            endpoint = f'    endpoint = "{self._docker_host}"\n' if self._docker_host else ""
            role += (
                f'plugin "docker" {{\n  config {{\n{endpoint}'
                "    volumes {\n      enabled = true\n    }\n  }\n}\n"
            )
        return (
            f'name      = "{daemon.name}"\nregion    = "global"\ndatacenter = "dc1"\n'
            f'data_dir  = "{daemon.folder / "data"}"\nbind_addr = "{HOST}"\nlog_level = "INFO"\n'
            f"ports {{\n  http = {daemon.http_port}\n  rpc  = {daemon.rpc_port}\n}}\n"
            f'advertise {{\n  http = "{HOST}:{daemon.http_port}"\n'
            f'  rpc  = "{HOST}:{daemon.rpc_port}"\n}}\n'
            f"{role}"
            f"tls {{\n  http = {'false' if self._plain_http else 'true'}\n  rpc  = true\n"
            f"  verify_https_client = {'false' if self._plain_http else 'true'}\n"
            f'  ca_file   = "{certificates / "nomad-agent-ca.pem"}"\n'
            f'  cert_file = "{certificates / f"global-{daemon.role}-nomad.pem"}"\n'
            f'  key_file  = "{certificates / f"global-{daemon.role}-nomad-key.pem"}"\n}}\n'
            f"{self._extra[daemon.role]}"
        )

    # -- processes ----------------------------------------------------------------------------------------

    def start(self) -> None:
        """Start every node."""
        for daemon in (*self.servers, *self.clients):
            daemon.start()

    def stop(self) -> None:
        """Stop every node that this cluster started. Clients go first so that they can shut down gracefully."""
        for daemon in (*self.clients, *self.servers):
            if daemon.process is not None and daemon.process.poll() is None:
                daemon.process.terminate()
        for daemon in (*self.clients, *self.servers):
            daemon.stop()

    # -- the API --------------------------------------------------------------------------------------------

    def api(self, daemon: Daemon) -> ApiClient:
        """Return a client for one node's API, using the CLI certificate if the API has TLS."""
        if self._plain_http:
            return ApiClient(daemon.http, token=self.token)
        directory = self.certificates
        return ApiClient.with_certificates(
            daemon.http,
            directory / "nomad-agent-ca.pem",
            directory / "global-cli-nomad.pem",
            directory / "global-cli-nomad-key.pem",
            token=self.token,
        )

    def environment(self, daemon: Daemon) -> dict[str, str]:
        """Return the environment variables that point the CLI at a node."""
        token = {"NOMAD_TOKEN": self.token} if self.token else {}
        if self._plain_http:
            return {"NOMAD_ADDR": f"http://{daemon.http}", **token}
        directory = self.certificates
        return {
            "NOMAD_ADDR": f"https://{daemon.http}",
            "NOMAD_CACERT": str(directory / "nomad-agent-ca.pem"),
            "NOMAD_CLIENT_CERT": str(directory / "global-cli-nomad.pem"),
            "NOMAD_CLIENT_KEY": str(directory / "global-cli-nomad-key.pem"),
            **token,
        }

    def running(self) -> list[Daemon]:
        """Return the nodes whose processes are running."""
        return [
            d
            for d in (*self.servers, *self.clients)
            if d.process is not None and d.process.poll() is None
        ]

    def wait_leader(self, *, seconds: float = 20.0) -> Daemon:
        """Wait for a leader and return it."""

        def poll() -> Daemon | None:
            for server in self.servers:
                if server not in self.running():
                    self._explain_death(server)
                    continue
                try:
                    address = self.api(server).get("/v1/status/leader")
                except ApiError:
                    continue
                for candidate in self.running():
                    if address == f"{HOST}:{candidate.rpc_port}":
                        return candidate
            return None

        elected: Daemon = until(poll, seconds=seconds, what="a leader")
        return elected

    def _explain_death(self, daemon: Daemon) -> None:
        if daemon.process is not None and daemon.process.returncode not in (None, 0, -9):
            tail = "\n".join(daemon.log_text().splitlines()[-15:])
            raise RuntimeError(f"{daemon.name} exited unexpectedly:\n{tail}")

    def wait_nodes(self, count: int, *, seconds: float = 30.0) -> list[dict[str, Any]]:
        """Wait until `count` nodes are ready and return them."""

        def poll() -> list[dict[str, Any]] | None:
            for daemon in self.clients:
                self._explain_death(daemon)
            for server in self.running():
                if server.role == "server":
                    nodes = self.api(server).get("/v1/nodes")
                    ready = [n for n in nodes if n["Status"] == "ready"]
                    return ready if len(ready) >= count else None
            return None

        ready_nodes: list[dict[str, Any]] = until(
            poll, seconds=seconds, what=f"{count} ready nodes"
        )
        return ready_nodes
