"""Parses node fault specifications and calls the fault API."""

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from nomadpy.api_client.client import Client, Query, Settings, escaped
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.routes.instances import job_instances
from nomadpy.runtime.entropy import SystemEntropy
lazy from nomadpy.models.faults import KINDS

ANSWER_S = 20.0
"""Longer than a server waits for a node to start or stop a fault."""
FORMS = (
    "kill-leader, kill-agent=NODE, pause-agent=NODE, restart-agent=NODE, kill-task=JOB, packet-slow=200ms:NODE, "
    "packet-loss=30%:NODE, partition=NODE, disk-full=NODE, clock-skew=-30s:NODE, memory-pressure=512MiB:NODE or "
    "cpu-pressure=2:NODE"
)
LEADER = "leader"


class Wanted(NamedTuple):
    """A requested fault. `target` is a job for kill-task and otherwise a node, with "" meaning the leader."""

    kind: str
    amount: str = ""
    target: str = ""


def parse_fault(words: str) -> Wanted | None:
    """Parse one of FORMS, or return None. The node validates the amount."""
    if words == "kill-leader":
        return Wanted("kill-agent")
    kind, _, rest = words.partition("=")
    if kind not in KINDS or not rest:
        return None
    if not KINDS[kind].example:
        return Wanted(kind, target=rest)
    amount, colon, target = rest.partition(":")
    # An empty shell variable after the colon must not target the leader.
    return None if colon and not target else Wanted(kind, amount, target)


class FaultApi:
    """A fault API client that uses the first agent to respond, because a fault may have taken some agents down."""

    def __init__(
        self, settings: Settings, fallbacks: Sequence[str] = (), answer_s: float = ANSWER_S
    ) -> None:
        addresses = dict.fromkeys([settings.address, *fallbacks])
        self._clients = [Client(settings._replace(address=a), answer_s=answer_s) for a in addresses]

    @property
    def address(self) -> str:
        """The address of the last agent that responded."""
        return self._clients[0].settings.address

    def begin(self, wanted: Wanted, duration_ns: int) -> Any:
        """Request a fault. Never retry, because a second request could hit a new leader."""
        return self._put("/v1/agent/fault", wanted, duration_ns)

    def check(self, wanted: Wanted, duration_ns: int) -> None:
        """Raise ApiError if the fault would be rejected."""
        self._put("/v1/agent/fault/check", wanted, duration_ns)

    def listed(self) -> Any:
        """Return the active faults and the servers."""
        return self._try_agents(lambda c: c.get("/v1/agent/faults", doing="listing faults"))

    def status(self, fault_id: str) -> Any:
        """Return an active or recent fault."""
        path = f"/v1/agent/faults/{escaped(fault_id)}"
        return self._try_agents(lambda c: c.get(path, doing="reading the fault"))

    def stop(self, fault_id: str) -> Any:
        """Stop a fault and wait until it is reverted."""
        path = f"/v1/agent/faults/{escaped(fault_id)}"
        return self._try_agents(lambda c: c.delete(path, doing="stopping the fault"))

    def _put(self, path: str, fault: Wanted, duration_ns: int) -> Any:
        body = {"Fault": fault.kind, "Amount": fault.amount, "Duration": duration_ns}
        if fault.kind == "kill-task":
            body["Job"] = fault.target
        target_query = self._try_agents(lambda client: _target_query(client, fault))
        return self._clients[0].put(path, body, target_query, doing="injecting the fault")

    def _try_agents[T](self, send: Callable[[Client], T]) -> T:
        for _ in self._clients[1:]:
            try:
                return send(self._clients[0])
            except CliError as error:
                if error.is_rejection:
                    raise
                self._clients.append(self._clients.pop(0))
        return send(self._clients[0])


def _target_query(client: Client, fault: Wanted) -> Query:
    if fault.kind == "kill-task":
        return {"node_id": _node_of_job(client, fault.target)}
    if not fault.target:
        client.get("/v1/status/leader", doing="finding the leader")
        return {"server_id": LEADER}
    nodes = client.get("/v1/nodes", doing="listing nodes") or []
    matches = [node for node in nodes if fault.target in (node["Name"], node["ID"])]
    # A reinstalled machine leaves behind a down node with the same name.
    matches.sort(key=lambda node: node["Status"] == "down")
    return {"node_id": matches[0]["ID"]} if matches else {"server_id": fault.target}


def _node_of_job(client: Client, job: str) -> str:
    allocs = job_instances(client, job)
    running = [a["NodeID"] for a in allocs if a["ClientStatus"] == "running"]
    if not running:
        raise CliError(f"Job {job} has no running allocations")
    return str(min(running, key=lambda _: SystemEntropy().uuid()))
