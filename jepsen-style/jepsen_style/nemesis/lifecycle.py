"""Planned operations under load: the base class, address changes, and rolling upgrades and downgrades.

Each operation follows the manual and then verifies its result on the nodes. If it fails, the run is invalid.
"""

import contextlib
from abc import abstractmethod
from collections.abc import Callable, Iterator
from typing import Any, ClassVar, Literal

from jepsen_style.cluster import OwnCluster
from jepsen_style.fixtures import release
from jepsen_style.fixtures.managed_cluster import TIMEOUT_S, ManagedCluster
from jepsen_style.fixtures.network import MovableHosts
from jepsen_style.host import HostDaemon
from jepsen_style.nemesis.base import Nemesis, Note, VerificationError, killable, targets
from jepsen_style.nemesis.voters import Voters
from nomadpy.demo.client import until
from nomadpy.faults.checkers.monotonic import RESTARTS
from nomadpy.faults.workloads.client import NotDoneError, OutcomeUnknownError
from nomadpy.runtime.entropy import Entropy


class Operation(Nemesis):
    """An operator's procedure on a managed cluster. A step that fails or times out raises VerificationError."""

    cluster: ManagedCluster

    def __init__(self, cluster: OwnCluster, note: Note) -> None:
        assert isinstance(cluster, ManagedCluster)
        super().__init__(cluster, note)
        self.voters = Voters(cluster)

    def begin(self, source: Entropy) -> str:
        with _verified():
            # Only a task that is already running can show that it survives.
            pending = self._pending()
            self.wait(lambda: not pending & self._pending(), "pending allocations to start")
            return self._perform(source)

    def end(self) -> None:
        with _verified():
            self._finish()

    @abstractmethod
    def _perform(self, source: Entropy) -> str:
        """Run and verify the operation, and return a description of it."""

    def _finish(self) -> None:
        """Run the second half of the operation, if it has one."""

    def _pending(self) -> set[str]:
        allocs = self.cluster.request("GET", "/v1/allocations")
        return {
            alloc["ID"]
            for alloc in allocs
            if (alloc["DesiredStatus"], alloc["ClientStatus"]) == ("run", "pending")
        }

    def wait(self, condition: Callable[[], Any], what: str) -> Any:
        """Poll until `condition` returns a truthy value, and return it. Raises TimeoutError."""
        return until(condition, seconds=TIMEOUT_S, what=what, every_s=0.5)

    def get(self, host: HostDaemon, path: str) -> Any:
        """Return the body of one node's 200 response, or None. The connection verifies the node's certificate."""
        with (
            contextlib.closing(self.cluster.client_of(host)) as client,
            contextlib.suppress(NotDoneError, OutcomeUnknownError),
        ):
            response = client.send("GET", path)
            if response.status == 200:
                return response.body
        return None

    def is_connected(self, host: HostDaemon) -> bool:
        """Return whether a node can serve a read that requires the leader."""
        return self.get(host, "/v1/nodes") is not None

    def node(self, name: str) -> dict[str, Any]:
        """Return the servers' record of a client."""
        record: dict[str, Any] = self.cluster.request(
            "GET", f"/v1/node/{self.cluster.node_id(name)}"
        )
        return record

    def start(self, name: str) -> None:
        """Start a stopped node, and record the restart."""
        if self.cluster.start_node(name):
            self.note(RESTARTS, name)


@contextlib.contextmanager
def _verified() -> Iterator[None]:
    try:
        yield
    except (RuntimeError, TimeoutError) as error:
        raise VerificationError(str(error)) from error


class ChangeAddress(Operation):
    """Permanently moves a host to a new IP address, while its agent is either running or stopped."""

    def __init__(
        self, cluster: OwnCluster, note: Note, target: Literal["leader", "one", "agent"]
    ) -> None:
        super().__init__(cluster, note)
        self._target = target

    def _perform(self, source: Entropy) -> str:
        cluster = self.cluster
        if self._target == "agent":
            name = source.choice(cluster.agent_names)
        else:
            (name,) = targets(cluster, self._target, source)
        host, old = cluster.hosts[name], cluster.hosts[name].address
        stopped = source.choice((False, True)) and name not in cluster.spared
        if stopped:
            cluster.stop_node(name)
        assert isinstance(cluster.network, MovableHosts)
        host.address = cluster.network.move(name)
        cluster.start_node(name)
        # An agent that was running restarts in place.
        self.note(RESTARTS, name)
        self.wait(
            lambda: self.is_connected(host),
            f"{name} to serve with a certificate for {host.address}",
        )
        self.wait(
            lambda: self._is_registered(host), f"the cluster to list {name} at {host.address}"
        )
        return f"{name} from {old} to {host.address} while {'stopped' if stopped else 'running'}"

    def _is_registered(self, host: HostDaemon) -> bool:
        if host.role == "server":
            return bool((self.voters.peer(host.name) or {}).get("Voter"))
        node = self.node(host.name)
        return (node["HTTPAddr"], node["Status"]) == (host.http, "ready")


class UpgradeDowngrade(Operation):
    """Upgrades from the previous release one node at a time without finalizing, then downgrades the same way."""

    _build: ClassVar[type[release.PreviousRelease]] = release.PreviousRelease

    def __init__(self, cluster: OwnCluster, note: Note) -> None:
        super().__init__(cluster, note)
        previous = cluster.fixtures[self._build.need]
        assert isinstance(previous, release.PreviousRelease)
        self._upgraded = previous.upgraded

    def _perform(self, source: Entropy) -> str:  # noqa: ARG002
        cluster, order = self.cluster, self._order()
        for name in order:
            killable(cluster, [name])
            self._await_version(name)
        for name in order:
            self._upgraded.add(name)
            self._restart(name, "upgraded")
        self.wait(
            lambda: cluster.request("GET", "/v1/cluster/status")["Upgrade"]["State"] == "pending",
            "the upgrade to be pending finalization",
        )
        return f"{', '.join(order)} from {release.COMMIT}"

    def _finish(self) -> None:
        for name in (*self.cluster.agent_names, *self.cluster.names):
            if name in self._upgraded:
                self._upgraded.remove(name)
                self._restart(name, "downgraded")

    def _order(self) -> list[str]:
        cluster, leader = self.cluster, self.cluster.leader()
        return [*sorted(cluster.names, key=lambda name: name == leader), *cluster.agent_names]

    def _restart(self, name: str, event: str) -> None:
        self.cluster.stop_node(name)
        self.start(name)
        self._await_version(name)
        self._await_healthy(f"after {name} was {event}")
        self.note(event, name)

    def _await_healthy(self, when: str) -> None:
        self.wait(
            lambda: self.cluster.request("GET", "/v1/operator/autopilot/health")["Healthy"],
            f"healthy servers {when}",
        )

    def _await_version(self, name: str) -> None:
        host, is_new = self.cluster.hosts[name], name in self._upgraded

        def runs_it() -> bool:
            if not host.alive:
                raise RuntimeError(f"{name} exited: {host.log_text().strip()[-500:]}")
            if not (agent := self.get(host, "/v1/agent/self")):
                return False
            reported = [agent["config"]["Version"]["VersionMetadata"].removeprefix("nomadpy-")]
            if host.role == "client":
                reported.append(self.node(name)["Attributes"]["nomadpy.version"])
            matches = all((version != self._build.version) == is_new for version in reported)
            return matches and self.is_connected(host)

        self.wait(
            runs_it, f"{name} to run {'the current version' if is_new else self._build.about}"
        )
