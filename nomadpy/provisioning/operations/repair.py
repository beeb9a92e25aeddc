"""Reinstall what a host's version lacks. It needs no API, because every agent may be down."""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import PurePosixPath
from typing import NamedTuple

import msgspec

from nomadpy.api_client.errors import CliError
from nomadpy.api_client.logins import login_at
from nomadpy.provisioning.remote.facts import HostFacts
from nomadpy.provisioning.remote.hosts import Host, in_parallel
from nomadpy.provisioning.remote.operation import InstallOptions, Operation, indented
from nomadpy.provisioning.software.bundle import Bundle
from nomadpy.provisioning.ssh import parse_destination

_HEALTHY_S = 120


@dataclass(frozen=True, kw_only=True)
class RepairOptions(InstallOptions):
    """The hosts to repair, as USER@HOST."""

    destinations: Sequence[str]
    needs_policies: bool = False
    """Compile the policy library for a server that has no prebuilt one."""


class RepairPlan(NamedTuple):
    """The hosts to repair."""

    hosts: list[HostFacts]

    def describe(self) -> list[str]:
        """Return the plan's lines."""
        return indented(
            "Reinstall what is damaged or missing, and start the agents that are down:",
            (f"{host.destination} ({host.hostname})" for host in self.hosts),
        )


class Repair(Operation[RepairOptions]):
    """See `Operation`."""

    def plan(self) -> RepairPlan:
        """Inspect the hosts."""
        destinations = dict.fromkeys(map(parse_destination, self.options.destinations))
        self._bundle = Bundle(self.options.wheels)
        hosts = self.hosts.open_many(list(map(login_at, destinations)), may_be_broken=True)
        paths = {host: host.facts.damaged_environment or host.agent.environment for host in hosts}
        for host, environment in paths.items():
            if host.facts.is_partly_removed or not environment:
                raise CliError(
                    f"{host.destination} has no agent to repair. To set it up, use `nomadpy cluster add`."
                )
        for host, environment in paths.items():
            if PurePosixPath(environment).name != self._bundle.name:
                raise CliError(
                    f"{host.destination} runs nomadpy from {environment}, but this CLI installs {self._bundle.name}. "
                    "Repair it with the CLI that installed it, or by hand if you installed it that way."
                )
        return RepairPlan([host.facts for host in hosts])

    def apply(self, plan: RepairPlan) -> None:
        """Start every stopped agent first, because none is healthy without a quorum."""
        hosts = list(map(self.hosts.of, plan.hosts))
        in_parallel(self._reinstall, hosts)
        for host in hosts:
            try:
                host.call("await_healthy", agent=host.agent, timeout_s=_HEALTHY_S)
            except CliError as error:
                raise CliError(
                    f"{error}\nIf other servers are down, repair them too. Otherwise see `journalctl -u nomadpy` on the host."
                ) from error
            host.report(f"{host.agent.name} is healthy")

    def _reinstall(self, host: Host) -> None:
        if damaged := host.facts.damaged_environment:
            host.call("discard_damaged", environment=damaged)
            host.facts = msgspec.structs.replace(host.facts, versions={}, layers=[])
            # Only a working installation can report the agent's roles.
            host.install(self._bundle, is_server=False, needs_policies=False)
            host.inspect()
        is_server = bool(host.agent.server_id)
        host.install(self._bundle, is_server=is_server, needs_policies=self.options.needs_policies)
        host.call("start")
