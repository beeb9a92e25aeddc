"""A workload that makes real clients claim subnets of the cluster network again and again."""

from typing import ClassVar

from jepsen_style.workload.on_agents import OnAgents
from nomadpy.faults.checkers.result import Result, refuted
from nomadpy.faults.history import Call, History
from nomadpy.faults.workloads.base import Outcome, Reads, Request
from nomadpy.faults.workloads.client import NodeClient
from nomadpy.runtime.entropy import Entropy

_CONFIGURATION = "/v1/network/configuration"
_RANGES = 512


class Subnets(OnAgents):
    """Each new range makes all nodes claim concurrently. Nothing is released, so a subnet must keep its first owner."""

    name: ClassVar[str] = "subnets"
    about: ClassVar[str] = "renumber the cluster network and purge nodes: no subnet has two owners"
    needs: ClassVar[frozenset[str]] = frozenset({"agents", "hosts"})
    pace_s: ClassVar[float] = 0.3

    def __init__(self, prefix: str, reads: Reads = "default") -> None:
        super().__init__(prefix, reads)
        self._ranges = 0

    def request(self, worker: int, source: Entropy) -> Request:  # noqa: ARG002
        roll = source.uniform(0, 1)
        if roll < 0.1 or not self._ranges:
            self._ranges += 1
            high, low = divmod(self._ranges % _RANGES, 16)
            return Request(f="renumber", value=f"10.{160 + high}.{low * 16}.0/20")
        if roll < 0.12:
            return Request(f="purge", key=source.choice(self.cluster.agent_names))
        return Request(f="read")

    def perform(self, client: NodeClient, request: Request) -> Outcome:
        if request.f == "renumber":
            changes = {"Enabled": True, "AllowUnencrypted": True, "CIDR": request.value}
            response = client.send(
                "PUT", _CONFIGURATION, self.ask(client, _CONFIGURATION).body | changes
            )
        else:
            nodes = self.ask(client, "/v1/network/status", stale="").body["Nodes"]
            if request.f == "read":
                return Outcome(
                    type="ok", value=[[n["Subnet"], n["ID"]] for n in nodes if n["Subnet"]]
                )
            node_id = next((n["ID"] for n in nodes if n["Name"] == request.key), "unknown")
            response = client.send("PUT", f"/v1/node/{node_id}/purge")
        if response.status == 200:
            return Outcome(type="ok", version=response.index)
        return Outcome(type="fail", error=f"{response.status} {response.body}")

    def finals(self) -> list[Request]:
        return [Request(f="read")]

    def check(self, history: History) -> list[Result]:
        return [check_subnets(history)]

    def clean(self, client: NodeClient) -> int:  # noqa: ARG002
        return 0


def check_subnets(history: History) -> Result:
    """Check that no server ever reported two owners for one subnet."""
    owners: dict[str, tuple[str, Call]] = {}
    for call in history.calls("read"):
        for subnet, node_id in call.done.value if call.outcome == "ok" else ():
            first, seen = owners.setdefault(subnet, (node_id, call))
            if first != node_id:
                return refuted("subnets", subnet, ("assigned to two nodes", [seen, call]))
    nodes = len({node_id for node_id, _ in owners.values()})
    return Result(
        checker="subnets",
        valid=True if nodes > 1 else None,
        summary=f"{len(owners)} subnets were assigned to {nodes} nodes, each to one",
        facts={"subnets": len(owners)},
    )
