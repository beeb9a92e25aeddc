"""The cluster under test: either nodes that the kit starts, or existing nodes given by address."""

import os
import signal
import ssl
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Protocol

from jepsen_style.fixtures.base import Fixture
from jepsen_style.fixtures.docker import PrivateDaemon
from jepsen_style.fixtures.lab_hosts import LabHosts
from jepsen_style.fixtures.network import Network
from jepsen_style.host import HostDaemon
from jepsen_style.lab.host import Host
from jepsen_style.mutations import KIT_CA
from nomadpy.demo.client import until
from nomadpy.demo.cluster import HOST, Daemon, LocalCluster
from nomadpy.faults.workloads.base import Workload
from nomadpy.faults.workloads.client import (
    NodeClient,
    NotDoneError,
    OutcomeUnknownError,
    tls_context,
)
from nomadpy.pki.issuing import write_ca, write_certificate
from nomadpy.runtime.clock import SystemClock


class Cluster(Protocol):
    """The interface that workers and reports use."""

    @property
    def names(self) -> list[str]:
        """The node names."""
        ...

    def client(self, name: str, timeout_s: float = 5.0) -> NodeClient:
        """Return a new API client for a node."""
        ...

    def leader_seen_by(self, name: str) -> str:
        """Return the leader that a node reports: a name, an unknown address, "" for none, or "?" for no response."""
        ...

    def logs(self) -> dict[str, str]:
        """Return the nodes' logs, if available."""
        ...


def _leader_seen_by(cluster: Cluster, name: str, names_by_rpc: dict[str, str]) -> str:
    client = cluster.client(name, timeout_s=1.0)
    try:
        address = client.send("GET", "/v1/status/leader").body
    except NotDoneError, OutcomeUnknownError:
        return "?"
    finally:
        client.close()
    return names_by_rpc.get(address, str(address))


def _rpc_of(agent: Any) -> str:
    """Return a server's RPC address from /v1/agent/self, or "" if unavailable, such as without permission."""
    try:
        tags = agent["member"]["Tags"]
        return f"{tags['rpc_addr']}:{tags['port']}"
    except KeyError, TypeError:
        return ""


class GivenCluster:
    """An existing cluster. It supports workloads, but not faults."""

    def __init__(self, addresses: Sequence[str], tls: ssl.SSLContext | None) -> None:
        """addresses: host:port of their APIs."""
        self._addresses = {f"node-{n}": a for n, a in enumerate(addresses, 1)}
        self._names_by_rpc: dict[str, str] = {}
        self._tls = tls

    @property
    def names(self) -> list[str]:
        return list(self._addresses)

    def client(self, name: str, timeout_s: float = 5.0) -> NodeClient:
        return NodeClient(name, self._addresses[name], self._tls, timeout_s)

    def check(self) -> None:
        """Query each node's leader and RPC address, which maps leaders to names.

        Raises ValueError if a node is unreachable.
        """
        for name, address in self._addresses.items():
            client = self.client(name)
            try:
                client.send("GET", "/v1/status/leader")
                if rpc := _rpc_of(client.send("GET", "/v1/agent/self").body):
                    self._names_by_rpc[rpc] = name
            except (NotDoneError, OutcomeUnknownError) as error:
                raise ValueError(
                    f"--address: cannot reach {address}: {error}{self._advice(str(error))}"
                ) from error
            finally:
                client.close()

    def _advice(self, error: str) -> str:
        """Return a configuration hint for certificate errors."""
        if "self-signed" in error or "issuer certificate" in error:
            return "; set NOMAD_CACERT to the CA certificate that signed the node's certificate"
        if "RemoteDisconnected" in error or "CERTIFICATE_REQUIRED" in error:
            if self._tls is None:
                return "; try https://"
            return (
                "; it may require a client certificate: set NOMAD_CLIENT_CERT and NOMAD_CLIENT_KEY"
            )
        if "WRONG_VERSION_NUMBER" in error:
            return "; if it does not use TLS, prefix the address with http://"
        return ""

    def leader_seen_by(self, name: str) -> str:
        return _leader_seen_by(self, name, self._names_by_rpc)

    def logs(self) -> dict[str, str]:
        return {}


class OwnCluster(LocalCluster):
    """Servers and client nodes that the kit runs as child processes.

    `names` lists the servers, `agent_names` the client nodes, and `all_names` both. Methods accept any of these
    names.
    """

    def __init__(
        self,
        folder: Path,
        servers: int,
        *,
        agents: int = 0,
        mutation: str = "",
        fixtures: Sequence[Fixture] = (),
        extra: Mapping[str, str] | None = None,
        spared: Sequence[str] = (),
    ) -> None:
        """extra: lines for the configuration of each role, "server" and "client". spared: see `Workload.spared`."""
        super().__init__(folder, servers=servers, clients=agents)
        self._extra.update(extra or {})
        self.spared = spared
        self.preferred_targets: list[str] = []
        """The client nodes that faults should target, such as a database's primary. Empty for any."""
        self.workload: Workload | None = None
        """The running workload, for operations that act on its jobs."""
        self._mutation = mutation
        self._node_ids: dict[str, str] = {}
        self.hosts: dict[str, HostDaemon] = {}
        for daemon in (*self.servers, *self.clients):
            name = daemon.name.replace("client-", "agent-")
            home = folder / name
            self.hosts[name] = HostDaemon(
                name, daemon.role, home, daemon.http_port, daemon.rpc_port
            )
        self.servers = [h for h in self.hosts.values() if h.role == "server"]
        self.clients = [h for h in self.hosts.values() if h.role == "client"]
        self._fixtures = list(fixtures)
        self.fixtures: dict[str, Fixture] = {
            need: fixture for fixture in fixtures for need in (*fixture.gives, fixture.need)
        }

    # -- files ------------------------------------------------------------------------------------------------

    def equip(self) -> None:
        """Bring the fixtures up."""
        for fixture in self._fixtures:
            fixture.up(self)

    def _prepare_hosts(self) -> None:
        docker = self.fixtures.get(PrivateDaemon.need)
        # Never use the host's daemon, even if the kit has no private one.
        self._docker_host = (
            docker.endpoint
            if isinstance(docker, PrivateDaemon)
            else f"unix://{self.folder}/no-docker"
        )
        if self.lab_hosts:
            self._docker_host = ""
        for host in self.hosts.values():
            host.folder.mkdir(parents=True)
            for fixture in self._fixtures:
                fixture.configure(host)
                host.data = fixture.data_dir(host.name, host.data)

    def prepare(self) -> None:
        self._prepare_hosts()
        now_ns = SystemClock().now_ns()
        self.certificates.mkdir(parents=True, mode=0o700)
        ca, key = write_ca(self.certificates, name=KIT_CA, now_ns=now_ns)
        ips = sorted({h.address for h in self.hosts.values()})
        for role in ("server", "client", "cli"):
            write_certificate(self.certificates, ca, key, role, ips=ips, now_ns=now_ns)
        for host in self.hosts.values():
            host.config_file.write_text(self.configuration(host), encoding="utf-8")

    def configuration(self, daemon: Daemon) -> str:
        text = super().configuration(daemon)
        for host in self.hosts.values():
            for port in (host.http_port, host.rpc_port):
                text = text.replace(f'"{HOST}:{port}"', f'"{host.address}:{port}"')
        host_daemon = self.hosts[daemon.name]
        text = text.replace(f'bind_addr = "{HOST}"', f'bind_addr = "{host_daemon.address}"')
        text = text.replace(f'"{host_daemon.folder / "data"}"', f'"{host_daemon.data}"')
        return text + host_daemon.extra

    # -- what clients need ------------------------------------------------------------------------------------

    @property
    def mutation(self) -> str:
        """The deliberate bug in the nodes, or ""."""
        return self._mutation

    @property
    def names(self) -> list[str]:
        return [h.name for h in self.hosts.values() if h.role == "server"]

    @property
    def agent_names(self) -> list[str]:
        """The names of the client nodes."""
        return [h.name for h in self.hosts.values() if h.role == "client"]

    @property
    def all_names(self) -> list[str]:
        """Servers, then agents."""
        return list(self.hosts)

    def client(self, name: str, timeout_s: float = 5.0) -> NodeClient:
        return NodeClient(name, self.hosts[name].http, self._tls(), timeout_s)

    def _tls(self) -> ssl.SSLContext:
        directory = self.certificates
        return tls_context(
            str(directory / "nomad-agent-ca.pem"),
            str(directory / "global-cli-nomad.pem"),
            str(directory / "global-cli-nomad-key.pem"),
        )

    def leader_seen_by(self, name: str) -> str:
        return _leader_seen_by(self, name, {h.rpc: h.name for h in self.hosts.values()})

    def logs(self) -> dict[str, str]:
        return {h.name: h.log_text() for h in self.hosts.values() if h.log_file.exists()}

    # -- what faults need ---------------------------------------------------------------------------------------

    @property
    def network(self) -> Network:
        """The network between the nodes. Requires the "hosts" or "wire" fixture."""
        fixture = self.fixtures["hosts"]
        assert isinstance(fixture, Network)
        return fixture

    @property
    def lab_hosts(self) -> Mapping[str, Host]:
        """Each node's host, or nothing if the nodes are processes of this machine."""
        fixture = self.fixtures.get(LabHosts.need)
        return fixture.hosts if isinstance(fixture, LabHosts) else {}

    def start(self) -> None:
        for name in self.all_names:
            self.start_node(name)

    def start_node(self, name: str) -> bool:
        """Start a node with its existing data. Return False if it is already running."""
        host = self.hosts[name]
        with host.lock:
            if host.alive:
                return False
            host.run(*self._before_start(name), self._mutation)
            for fixture in self._fixtures:
                fixture.after_start(name, host.pid)
        return True

    def _before_start(self, name: str) -> tuple[list[str], dict[str, str]]:
        """Prepare the fixtures for a node's process, and return its command prefix and environment."""
        env: dict[str, str] = {}
        prefix: list[str] = []
        for fixture in self._fixtures:
            fixture.before_start(name)
            env.update(fixture.environment(name))
            prefix += fixture.inside(name)
        return prefix, env

    def kill(self, name: str) -> None:
        """Send SIGKILL if the node is running or paused."""
        self._end(name, self.hosts[name].kill)

    def stop_node(self, name: str) -> None:
        """Send SIGTERM and wait for the process to exit."""
        # A paused process cannot handle SIGTERM.
        self.resume(name)
        self._end(name, self.hosts[name].stop)

    def _end(self, name: str, how: Callable[[], object]) -> None:
        host = self.hosts[name]
        with host.lock:
            was_alive = host.alive
            how()
            host.paused = False
            if was_alive:
                for fixture in self._fixtures:
                    fixture.after_stop(name)

    def alive(self, name: str) -> bool:
        """Whether its process exists, paused or not."""
        return self.hosts[name].alive

    def pause(self, name: str) -> None:
        """Send SIGSTOP if the node is running."""
        self._signal(name, signal.SIGSTOP, paused=True)

    def resume(self, name: str) -> None:
        """Send SIGCONT if the node is running."""
        self._signal(name, signal.SIGCONT, paused=False)

    def _signal(self, name: str, number: signal.Signals, *, paused: bool) -> None:
        host = self.hosts[name]
        with host.lock:
            if host.alive:
                os.kill(host.pid, number)
                host.paused = paused

    def node_id(self, name: str) -> str:
        """Look up a client's node ID on any server. Raises TimeoutError if none has it."""
        if name not in self._node_ids:
            until(lambda: self._learn_node_ids(name), seconds=30, what=f"{name} to register")
        return self._node_ids[name]

    def set_node_id(self, name: str, node_id: str) -> None:
        """Record a client's node ID, which changes when its host is replaced."""
        self._node_ids[name] = node_id

    def _learn_node_ids(self, name: str) -> bool:
        for node in self._nodes():
            self._node_ids[node["Name"]] = node["ID"]
        return name in self._node_ids

    def _nodes(self) -> list[dict[str, Any]]:
        for server in self.names:
            client = self.client(server, timeout_s=2.0)
            try:
                response = client.send("GET", "/v1/nodes")
            except NotDoneError, OutcomeUnknownError:
                continue
            finally:
                client.close()
            if response.status == 200:
                nodes: list[dict[str, Any]] = response.body
                return nodes
        return []

    def leader(self) -> str | None:
        """Return the leader that most responding nodes report."""
        votes: dict[str, int] = {}
        for name in self.names:
            host = self.hosts[name]
            if host.alive and not host.paused:
                reported_leader = self.leader_seen_by(name)
                if reported_leader in self.hosts:
                    votes[reported_leader] = votes.get(reported_leader, 0) + 1
        return max(votes, key=lambda n: votes[n]) if votes else None

    def await_leader(self, *, seconds: float = 40.0) -> str:
        """Wait for a leader. Raises RuntimeError if a node exited unexpectedly, or TimeoutError."""

        def look() -> str | None:
            for host in self.hosts.values():
                self._explain_death(host)
            return self.leader()

        leader_name: str = until(look, seconds=seconds, what="a leader")
        return leader_name

    def await_answers(self, *, seconds: float = 40.0) -> None:
        """Wait until every server knows a leader. Raises TimeoutError."""
        for name in self.names:
            until(
                lambda n=name: self.leader_seen_by(n) not in ("", "?"),  # type: ignore[misc]
                seconds=seconds,
                what=f"{name} to report a leader",
            )

    def await_agents(self, *, seconds: float = 40.0) -> None:
        """Wait until all client nodes are ready. Raises RuntimeError if one exited unexpectedly, or TimeoutError."""

        def look() -> bool:
            for host in self.hosts.values():
                self._explain_death(host)
            ready = {n["Name"] for n in self._nodes() if n["Status"] == "ready"}
            return ready.issuperset(self.agent_names)

        if self.agent_names:
            until(look, seconds=seconds, what="all client nodes to be ready")

    def heal(self) -> list[str]:
        """Undo every fault; return the nodes that had to be started."""
        for fixture in self._fixtures:
            fixture.heal()
        for name in self.all_names:
            self.resume(name)
        return [name for name in self.all_names if self.start_node(name)]

    def stop(self) -> None:
        """Stop all nodes, clients first, and tear down the fixtures."""
        try:
            for name in self.all_names:
                # A paused process cannot handle SIGTERM.
                self.resume(name)
            super().stop()
        finally:
            for fixture in reversed(self._fixtures):
                fixture.down()
