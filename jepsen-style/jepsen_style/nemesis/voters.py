"""Raft membership operations from docs/how-to/operations.md: list, remove, transfer leadership, wipe and rejoin."""

import shutil
from pathlib import Path
from typing import Any

from jepsen_style.cluster import OwnCluster
from nomadpy.demo.client import until
from nomadpy.faults.workloads.client import NotDoneError, OutcomeUnknownError

JOIN_S = 60.0
CALL_S = 15.0
SOON = "1s"
_AUTOPILOT = "/v1/operator/autopilot/configuration"


class Voters:
    """The Raft servers of a cluster."""

    def __init__(self, cluster: OwnCluster) -> None:
        self.cluster = cluster

    def ask(self, method: str, path: str, body: Any = None, **query: str) -> Any:
        """Return the first successful response, or None.

        The leader is tried first, because a removed server reports stale membership.
        """
        hosts = self.cluster.hosts
        leads = self.cluster.leader()
        for name in sorted(hosts, key=lambda n: n != leads):
            host = hosts[name]
            if host.role != "server" or not host.alive or host.paused:
                continue
            client = self.cluster.client(name, CALL_S)
            try:
                response = client.send(method, path, body, query=query)
            except NotDoneError, OutcomeUnknownError:
                continue
            finally:
                client.close()
            if response.status == 200:
                # Some responses have no body.
                return response.body or True
        return None

    def peers(self) -> dict[str, dict[str, Any]]:
        """Return the Raft peers by address."""
        configuration = self.ask("GET", "/v1/operator/raft/configuration")
        return {p["Address"]: p for p in configuration["Servers"]} if configuration else {}

    def peer(self, name: str) -> dict[str, Any] | None:
        """Return a node's entry in the Raft configuration."""
        return self.peers().get(self.cluster.hosts[name].rpc)

    def hurry(self) -> None:
        """Promote new servers to voters after one second instead of the default ten."""

        def done() -> bool:
            settings = self.ask("GET", _AUTOPILOT)
            if not settings:
                return False
            if settings["ServerStabilizationTime"] == SOON:
                return True
            settings["ServerStabilizationTime"] = SOON
            return bool(self.ask("PUT", _AUTOPILOT, settings))

        until(done, seconds=JOIN_S, what="the autopilot configuration to update")

    def remove(self, name: str) -> bool:
        """Remove a server from the Raft configuration. Return whether the request was accepted."""
        peer = self.peer(name)
        return peer is not None and bool(
            self.ask("DELETE", "/v1/operator/raft/peer", id=peer["ID"])
        )

    def hand_over(self, name: str) -> bool:
        """Transfer leadership to a server. Return whether the request was accepted."""
        peer = self.peer(name)
        return peer is not None and bool(
            self.ask("PUT", "/v1/operator/raft/transfer-leadership", id=peer["ID"])
        )

    def empty(self, name: str) -> None:
        """Delete a stopped server's Raft directory, so that it restarts as a new server."""
        directory = raft_folder(self.cluster, name)
        if directory.exists():
            shutil.rmtree(directory)

    def await_all(self) -> None:
        """Wait until exactly the current servers are voters. Raises TimeoutError.

        A wiped server has a new ID, and its old ID counts toward the quorum until it is removed.
        """
        names = self.cluster.names
        until(
            lambda: self._complete(names),
            seconds=JOIN_S,
            what=f"{' '.join(names)} to become voters",
        )

    def _complete(self, names: list[str]) -> bool:
        wanted = {self.id_of(name) for name in names}
        if "" in wanted:
            return False
        peers = self.peers().values()
        for peer in peers:
            if peer["ID"] not in wanted:
                self.ask("DELETE", "/v1/operator/raft/peer", id=peer["ID"])
        return {p["ID"] for p in peers} == wanted and all(p["Voter"] for p in peers)

    def id_of(self, name: str) -> str:
        """Return a server's current ID, or "" if it is not known yet."""
        try:
            file = raft_folder(self.cluster, name) / "server-id"
            return file.read_text(encoding="ascii").strip()
        except FileNotFoundError:
            return ""


def raft_folder(cluster: OwnCluster, name: str) -> Path:
    return cluster.hosts[name].data / "server" / "raft"
