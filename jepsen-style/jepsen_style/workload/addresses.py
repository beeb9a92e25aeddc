"""A workload that starts and stops allocations in the cluster network, and reads their addresses from the kernel."""

import re
from collections.abc import Mapping
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from typing import ClassVar

from jepsen_style.workload.on_agents import QUICK_NODES, OnAgents
from nomadpy.faults.checkers.result import Result, refuted
from nomadpy.faults.history import History
from nomadpy.faults.task_processes import live_tasks
from nomadpy.faults.workloads.base import Outcome, Request
from nomadpy.faults.workloads.client import NodeClient
from nomadpy.runtime.entropy import Entropy

_POOL = IPv4Network("10.224.0.0/16")
_NETWORK = f"""server {{
  cluster_network {{
    enabled           = true
    allow_unencrypted = true
    cidr              = "{_POOL}"
  }}
}}
"""
_LOCAL_ADDRESS = re.compile(r"-- ([\d.]+)\n\s+/32 host LOCAL")
_JOBS = ("a", "b")


class Addresses(OnAgents):
    """The first worker reads addresses, and the others scale jobs. Tasks on a partitioned node keep running next to their replacements."""

    name: ClassVar[str] = "addresses"
    about: ClassVar[str] = "scale jobs in the cluster network: no address is in use twice"
    needs: ClassVar[frozenset[str]] = frozenset({"agents", "hosts"})
    configuration: ClassVar[Mapping[str, str]] = {"server": QUICK_NODES + _NETWORK}

    def rest_s(self, worker: int) -> float:
        return 2.5 if worker else 0.3

    def request(self, worker: int, source: Entropy) -> Request:
        if worker == 0:
            return Request(f="look")
        return Request(f="run", key=source.choice(_JOBS), value=source.choice((1, 3)))

    def perform(self, client: NodeClient, request: Request) -> Outcome:
        if request.f == "look":
            # What both passes found was in use at the same time.
            return Outcome(type="ok", value=sorted(map(list, self._in_use() & self._in_use())))
        job = self.job(request.key, count=request.value, Networks=[{"Mode": "bridge"}])
        return self.register(client, job | {"Update": {"MaxParallel": 0}})

    def _in_use(self) -> set[tuple[str, str]]:
        """Return each address with its owner, which is an allocation or a client node."""
        hosts = [self.cluster.hosts[name] for name in self.cluster.agent_names]
        owners = [(host.pid, host.name) for host in hosts if host.alive]
        owners += [(task.pid, f"allocation {task.alloc}") for task in live_tasks(self.prefix)]
        return {(address, owner) for pid, owner in owners for address in _addresses_of(pid)}

    def finals(self) -> list[Request]:
        return [Request(f="look")]

    def check(self, history: History) -> list[Result]:
        return [check_addresses(history)]


def _addresses_of(pid: int) -> list[str]:
    try:
        addresses = _LOCAL_ADDRESS.findall(Path(f"/proc/{pid}/net/fib_trie").read_text())
    except OSError:
        return []
    return [address for address in addresses if IPv4Address(address) in _POOL]


def check_addresses(history: History) -> Result:
    """Check that no address ever had two owners at the same time. The verdict is unknown unless several allocations had one."""
    allocations: set[str] = set()
    for call in history.calls("look"):
        owners: dict[str, str] = {}
        for address, owner in call.done.value if call.outcome == "ok" else ():
            if (first := owners.setdefault(address, owner)) != owner:
                return refuted("addresses", address, (f"in use by {first} and {owner}", [call]))
        allocations.update(owner for owner in owners.values() if owner.startswith("allocation "))
    return Result(
        checker="addresses",
        valid=True if len(allocations) > 1 else None,
        summary=f"{len(allocations)} allocations had addresses, and none was in use twice",
        facts={"allocations": len(allocations)},
    )
