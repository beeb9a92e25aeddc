"""Plan a new host's installation, and run the local setup command on it."""

import contextlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.provisioning.host import packages
from nomadpy.provisioning.progress import Progress
from nomadpy.provisioning.remote.facts import HostFacts
from nomadpy.provisioning.remote.hosts import Connections, Host, in_parallel
from nomadpy.provisioning.remote.network_check import CheckOptions, NetworkCheck
from nomadpy.provisioning.remote.operation import InstallOptions, indented
from nomadpy.provisioning.software.bundle import Bundle
from nomadpy.provisioning.software.locks import policies_layer, require_supported_machine
from nomadpy.runtime.printable import one_line

_TOKEN_TTL_NS = 30 * 60 * 10**9


@dataclass(frozen=True, kw_only=True)
class SetupOptions(CheckOptions, InstallOptions):
    """The options of an operation that sets up hosts."""

    installs_packages: bool = True


class HostSetup(NamedTuple):
    """What one host gets. last_step: what it does once nomadpy is installed. addresses: see `NetworkCheck.plan`.

    roles, location: the last step and the addresses in a few words.
    """

    host: HostFacts
    packages: list[str]
    version: str
    last_step: str
    addresses: Sequence[str] = ()
    gains_server: bool = False
    roles: str = ""
    location: str = ""
    is_server: bool = False

    def describe(self) -> list[str]:
        """Return its lines of a plan."""
        host = self.host
        steps = [packages.plan(self.packages, supported=host.has_apt)] if self.packages else []
        if copied := host.copied_agent:
            steps.append(
                f"Set aside the identity and volumes that it has copied from {copied.name}"
            )
        if self.gains_server:
            steps.append("Restart its agent with the server role added. Its tasks keep running")
        elif host.agent:
            steps.append(
                "Keep the installed version and configuration, and finish the setup if needed"
            )
        else:
            steps += [f"Install nomadpy {self.version} in /opt/nomadpy", self.last_step]
        return [*indented(f"{host.destination} ({host.hostname})", steps), *self.addresses]


def describe_setups(setups: Sequence[HostSetup], *, is_brief: bool) -> list[str]:
    """Return the hosts' lines of a plan. is_brief: one line for each host, unless one needs more than a new installation."""
    hosts = [setup.host for setup in setups]
    if not is_brief or any(host.agent or host.copied_agent or not host.has_apt for host in hosts):
        return [line for setup in setups for line in setup.describe()]
    lines = [
        one_line(f"{host.destination} ({host.hostname}): {setup.roles} {setup.location}").rstrip()
        for setup, host in zip(setups, hosts, strict=True)
    ]
    lines.append(f"Install nomadpy {setups[0].version} in /opt/nomadpy")
    if names := dict.fromkeys(name for setup in setups for name in setup.packages):
        lines.append(packages.plan(list(names), supported=True))
    return lines


def with_addresses(
    setups: Sequence[HostSetup], check: NetworkCheck, connections: Connections
) -> list[HostSetup]:
    """Add the addresses that a check has chosen."""
    hosts = [connections.of(setup.host) for setup in setups]
    return [
        setup._replace(addresses=check.plan(host), location=check.summarize(host))
        for setup, host in zip(setups, hosts, strict=True)
    ]


def plan_setup(
    options: SetupOptions,
    host: HostFacts,
    version: str,
    last_step: str,
    roles: str = "",
    *,
    is_server: bool,
) -> HostSetup:
    """Pure. Raises CliError if the host cannot be set up."""
    if not host.has_systemd:
        raise CliError(
            f"{host.destination} does not run systemd. Install nomadpy there by hand, and pass -no-service to "
            "`cluster init` or `cluster join`."
        )
    require_supported_machine(host.machine)
    if host.is_partly_removed:
        raise CliError(
            f"The removal of {host.destination} was interrupted. Finish it first: nomadpy cluster remove {host.destination}"
        )
    for_client = host.missing_for_client if options.settings.runs_jobs else []
    missing = list(dict.fromkeys([*host.missing_for_install, *host.missing_for_clock, *for_client]))
    return HostSetup(
        host,
        missing if options.installs_packages else [],
        version,
        last_step,
        roles=roles,
        is_server=is_server,
    )


def prepare_hosts(
    connections: Connections, setups: Sequence[HostSetup], bundle: Bundle, *, needs_policies: bool
) -> dict[Host, str]:
    """Install what the hosts lack, in parallel, and return the path of each one's nomadpy environment."""
    by_host = {connections.of(setup.host): setup for setup in setups}

    def prepare(host: Host) -> str:
        setup = by_host[host]
        if host.facts.copied_agent:
            host.call("retire_copy", agent=msgspec.to_builtins(host.facts.copied_agent))
        if not host.agent or host.agent.environment == host.facts.environment(bundle.name):
            return host.install(
                bundle, setup.packages, is_server=setup.is_server, needs_policies=needs_policies
            )
        host.install_packages(setup.packages)
        return host.agent.environment

    return dict(zip(by_host, in_parallel(prepare, list(by_host)), strict=True))


def must_compile_policies(client: Client, servers: Iterable[HostFacts]) -> bool:
    """Return whether the cluster has an admission policy, and its library is not prebuilt for one of these servers."""
    if not any(policies_layer(host.machine).needs_compiler for host in servers):
        return False
    return bool(client.get("/v1/sentinel/policies", doing="listing the admission policies"))


def load_bundle(wheels: str, progress: Progress) -> Bundle:
    """Package this CLI's version."""
    bundle = Bundle(wheels)
    if not bundle.has_ui:
        progress.warn(
            "Warning: this copy of nomadpy has no web UI to install. To build it, run: ./run ui"
        )
    elif not bundle.has_manual:
        progress.warn(
            "Warning: this copy of nomadpy has no manual to install. To build it, run: ./run site"
        )
    return bundle


def enroll(host: Host, environment: str, arguments: list[str]) -> None:
    """Run a local setup command on a host, and save its login."""
    host.stage("Checking the host and starting the agent")
    host.call("enroll", environment=environment, arguments=arguments)
    host.inspect()
    host.remember()
    host.stage(
        f"{host.agent.name} is running, and advertises {host.agent.advertised}", is_done=True
    )


class Joining(NamedTuple):
    """How a host joins. environment: the path of its installation. flags: for `cluster join`."""

    environment: str
    role: str
    flags: list[str]


def join_hosts(client: Client, hosts: Mapping[Host, Joining]) -> None:
    """Join hosts at the same time, each with a single-use token."""

    def join(host: Host) -> None:
        enroll(host, hosts[host].environment, ["cluster", "join", *hosts[host].flags, tokens[host]])

    with contextlib.ExitStack() as stack:
        tokens = {
            host: stack.enter_context(_join_token(client, hosts[host].role)) for host in hosts
        }
        in_parallel(join, list(hosts))


@contextlib.contextmanager
def _join_token(client: Client, role: str) -> Iterator[str]:
    request = {"Role": role, "TTL": _TOKEN_TTL_NS, "Uses": 1}
    token = client.put("/v1/cluster/join-token", request, doing="creating a join token")
    try:
        yield token["Token"]
    finally:
        try:
            client.delete(f"/v1/cluster/join-token/{token['ID']}")
        except CliError:
            client.warn(
                f"Warning: could not delete join token {token['ID']}. It expires in 30 minutes."
            )
