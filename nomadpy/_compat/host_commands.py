"""Adapt the released functions of `nomadpy.cli.commands.cluster` to the provisioning library.

Those took a `Call`, printed their progress, and kept a host's facts in dictionaries. Only FORMER refers to this module.
"""

from __future__ import annotations

import contextlib
import copy
import functools
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, TypeVar

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.api_client.logins import Login
from nomadpy.api_client.monitoring import volume_operations
from nomadpy.api_client.monitoring.command_lock import CommandLock
from nomadpy.cli.commands.cluster.port_offer import offer_on_this_host
from nomadpy.cli.commands.cluster.remote.run import _offer_closed_ports
from nomadpy.cli.commands.cluster.remote.terminal import (
    Terminal,
    host_options,
    host_settings,
    setup_options,
)
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.flags import Options
from nomadpy.cli.core.output import show_event
from nomadpy.postgres import sessions
from nomadpy.provisioning import features
from nomadpy.provisioning.local import (
    address_steps,
    adoption,
    init_steps,
    join_steps,
    membership,
    plan,
    restoring,
)
from nomadpy.provisioning.local.preflight import preflight as _preflight
from nomadpy.provisioning.operations import add
from nomadpy.provisioning.progress import Progress
from nomadpy.provisioning.remote import (
    hosts,
    network_check,
    operation,
    outside,
    saved_contexts,
    servers,
    setup,
)
from nomadpy.provisioning.remote.facts import AgentFacts, HostFacts

T = TypeVar("T")
Json = dict[str, Any]

_PRINTED = Progress(show_event)


def _printing(function: Callable[..., T]) -> Callable[..., T]:
    """Print what a function reports to its `client`, whatever that client's listener is."""

    @functools.wraps(function)
    def call(client: Client, *args: Any, **keywords: Any) -> T:
        return function(_printing_client(client), *args, **keywords)

    return call


def _printing_client(client: Client) -> Client:
    client = copy.copy(client)
    client.listener = _PRINTED.listener
    return client


change_address = partial(address_steps.change_address, progress=_PRINTED)
describe_adoption = partial(adoption.describe_adoption, progress=_PRINTED)
enter = partial(join_steps.join_cluster, progress=_PRINTED)
preflight = partial(_preflight, progress=_PRINTED)
say_already_member = partial(membership.report_membership, progress=_PRINTED)
warn_of_ignored_flags = partial(plan.warn_of_ignored_flags, progress=_PRINTED)
warn_of_overrides = partial(saved_contexts.warn_of_overrides, _PRINTED)
enable_acme = _printing(features.enable_acme)
follow_operation = _printing(volume_operations.follow_operation)
join_hosts = _printing(setup.join_hosts)
member_runner = _printing(sessions.member_runner)
move_volumes = _printing(volume_operations.move_volumes)
report_network = _printing(features.report_network)
report_shared_contexts = _printing(outside.report_shared_contexts)
wait_for_voters = _printing(servers.wait_for_voters)


def found(machine: Any, *, as_service: bool, backup: Any = None) -> None:
    if client := init_steps.create_cluster(machine, _PRINTED, as_service=as_service, backup=backup):
        offer_on_this_host(client, machine)


class Plan(plan.Plan):
    def __init__(self, requested: Any, *, moves: bool = False) -> None:
        super().__init__(requested, _PRINTED, moves=moves)


class Backup(restoring.Backup):
    def declare_nodes_lost(self, client: Client, progress: Progress = _PRINTED) -> None:
        super().declare_nodes_lost(client, progress)


class _Facts(dict[str, Any]):
    """A dictionary for callers, and a struct for the library."""

    def __getattr__(self, name: str) -> Any:
        if "hostname" not in self:
            return getattr(msgspec.convert(self, AgentFacts), name)
        return getattr(msgspec.convert(self | {"agent": self["agent"] or {}}, HostFacts), name)


class Host(hosts.Host):
    facts: Any
    progress: Any = None

    def __init__(
        self, destination: str, options: Sequence[str], output: Callable[[str], None]
    ) -> None:
        terminal: Any = Terminal(Options({}))
        terminal.listener = output
        terminal.step = lambda *step: (self.progress or _PRINTED).step(*step)
        super().__init__(Login(destination, tuple(options)), terminal)

    def inspect(self, **tolerated: bool) -> None:
        super().inspect(**tolerated)
        document = msgspec.json.decode(msgspec.json.encode(self.facts))
        self.facts = _Facts(document, agent=document["agent"] if self.facts.agent else None)

    @property
    def agent(self) -> Any:
        return _Facts(self.facts["agent"] or {})

    def environment(self, name: str) -> str:
        return str(self.facts.environment(name))


class Connections(hosts.Connections):
    def __init__(self, call: Call) -> None:
        super().__init__(host_options(call.options)["ssh"], Terminal(call.options))

    def _new_host(self, login: Login) -> Host:
        host = Host(login.destination, login.options, self._progress.report)
        host.progress = self._progress
        return host


class NetworkCheck(network_check.NetworkCheck):
    def __init__(self, call: Call) -> None:
        super().__init__(_options(call), Terminal(call.options))


class Addition:
    def __init__(
        self, call: Call, client: Client, hosts: Sequence[Host], members: Sequence[Any]
    ) -> None:
        self._call, self._hosts, self._operation = call, hosts, _operation(call, client)
        self._operation.hosts._hosts |= {host.destination: host for host in hosts}
        self._addition = add.Addition(self._operation, _options(call), members)

    @property
    def moves_tasks(self) -> bool:
        return self._plan.moves_tasks

    def plan(self, connections: Connections) -> list[str]:
        connections.enter_context(self._operation)
        self._plan: add.AddPlan = self._addition.check(self._addition.plan(self._hosts))
        return self._plan.describe()

    def inherit(self, host: Host, text: str) -> None:
        self._addition.inherit(host, text)

    def run(self) -> None:
        self._addition.apply(self._plan)
        _offer_closed_ports(self._call, self._operation.client, self._hosts)


def api(call: Call) -> Client:
    return Client(
        call.client.settings, answer_s=operation.API_TIMEOUT_S, listener=call.client.listener
    )


@contextlib.contextmanager
def maintenance_lock(call: Call, client: Client) -> Iterator[CommandLock]:
    with _operation(call, client) as running:
        running.take_lock()
        yield running.lock


def load_bundle(call: Call) -> Any:
    return setup.load_bundle(call.options.text("wheels"), _PRINTED)


def server_health(client: Client) -> list[Json]:
    return list(msgspec.to_builtins(servers.server_health(client)))


def open_new_hosts(
    connections: Connections, destinations: Sequence[str], members: Sequence[Any]
) -> Any:
    return connections.open_new(destinations, members)


def plan_host(call: Call, host: Host, bundle: Any, last_step: str) -> list[str]:
    return setup.plan_setup(_options(call), host.facts, bundle.version, last_step).describe()


def prepare_host(call: Call, host: Host, bundle: Any) -> str:
    host.install_packages(setup.plan_setup(_options(call), host.facts, "", "").packages)
    return str(host.agent.environment or host.install(bundle))


def save_context(call: Call, host: Host, *, select: bool = True) -> Any:
    name, tunnel = call.options.text("context"), call.options.given.get("tunnel")
    return saved_contexts.save_context(host, name, tunnel=tunnel, select=select)


def _options(call: Call) -> setup.SetupOptions:
    settings = host_settings(call.options)
    return setup.SetupOptions(**setup_options(call.options), settings=settings)


def _operation(call: Call, client: Client) -> operation.ClusterOperation[setup.SetupOptions]:
    return operation.ClusterOperation(client.settings, _options(call), Terminal(call.options))
