"""Bring agents back after a distribution upgrade has replaced their Python. It needs no API, because all may be down."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from nomadpy.api_client.errors import CliError
from nomadpy.api_client.logins import login_at
from nomadpy.provisioning.bundle import Bundle
from nomadpy.provisioning.remote.facts import HostFacts
from nomadpy.provisioning.remote.hosts import Host, in_parallel
from nomadpy.provisioning.remote.operation import HostOptions, Operation, indented
from nomadpy.provisioning.ssh import parse_destination

_UPLOAD = "repair"
_HEALTHY_S = 120


@dataclass(frozen=True, kw_only=True)
class RepairOptions(HostOptions):
    """destinations: as USER@HOST. wheels: see `Bundle`."""

    destinations: Sequence[str]
    wheels: str = ""


class RepairPlan(NamedTuple):
    """The hosts to repair."""

    hosts: list[HostFacts]

    def describe(self) -> list[str]:
        """Return the plan's lines."""
        return indented(
            "Where Python has changed, reinstall nomadpy's dependencies and restart one agent at a time:",
            (f"{host.destination} ({host.hostname})" for host in self.hosts),
        )


class Repair(Operation[RepairOptions]):
    """See `Operation`."""

    def plan(self) -> RepairPlan:
        """Inspect the hosts."""
        destinations = dict.fromkeys(map(parse_destination, self.options.destinations))
        self._bundle = Bundle(self.options.wheels)
        hosts = self.hosts.open_many(list(map(login_at, destinations)), may_be_broken=True)
        for host in hosts:
            if host.facts.is_partly_removed or not (host.agent or host.facts.has_lost_python):
                raise CliError(
                    f"{host.destination} has no agent to repair. To set it up, use `nomadpy cluster add`."
                )
        return RepairPlan([host.facts for host in hosts])

    def apply(self, plan: RepairPlan) -> None:
        """Start every stopped agent first, because none is healthy without a quorum."""
        hosts = list(map(self.hosts.of, plan.hosts))
        in_parallel(self._rebuild, hosts)
        for host in hosts:
            try:
                host.call("restart_rebuilt", agent=host.agent, timeout_s=_HEALTHY_S)
            except CliError as error:
                raise CliError(
                    f"{error}\nIf other servers are down, repair them too. Otherwise see `journalctl -u nomadpy` on the host."
                ) from error
            host.report(f"{host.agent.name} is healthy")

    def _rebuild(self, host: Host) -> None:
        host.upload(
            _UPLOAD, (file for file in self._bundle.files() if file[0] != self._bundle.wheel)
        )
        host.call("rebuild", name=_UPLOAD)
        host.inspect()
