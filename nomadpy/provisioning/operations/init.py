"""Create a cluster on one or more hosts, and save a context for it."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from nomadpy.api_client import contexts
from nomadpy.api_client.contexts import Context
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.logins import Login, private_directory
from nomadpy.local import snapshot_keys
from nomadpy.provisioning.features import enable_acme, report_network
from nomadpy.provisioning.operations.add import check_names, finish_joining, new_destinations
from nomadpy.provisioning.remote.facts import HostFacts
from nomadpy.provisioning.remote.hosts import Host
from nomadpy.provisioning.remote.network_check import NetworkCheck
from nomadpy.provisioning.remote.operation import Operation
from nomadpy.provisioning.remote.saved_contexts import save_context
from nomadpy.provisioning.remote.servers import READY_S, tolerance_warning
from nomadpy.provisioning.remote.settings import HostSettings
from nomadpy.provisioning.remote.setup import (
    HostSetup,
    Joining,
    SetupOptions,
    describe_setups,
    enroll,
    join_hosts,
    load_bundle,
    plan_setup,
    prepare_hosts,
    with_addresses,
)

_SERVERS = 3


@dataclass(frozen=True, kw_only=True)
class InitOptions(SetupOptions):
    """context: defaults to the node name. tunnel: reach the API through SSH, or None to do so only if necessary.

    others: the hosts that join the first one.
    """

    destination: str
    others: Sequence[str] = ()
    acme_email: str = ""
    context: str = ""
    tunnel: bool | None = None


class InitPlan(NamedTuple):
    """setups: starting with the first host. settings: for each of them."""

    setups: list[HostSetup]
    settings: list[HostSettings]
    acme_email: str

    def describe(self, *, is_brief: bool = False) -> list[str]:
        """Return the plan's lines. is_brief: see `describe_setups`."""
        lines = describe_setups(self.setups, is_brief=is_brief)
        if self.acme_email:
            lines.append(
                f"Get HTTPS certificates for {self.acme_email}, accepting the ACME CA's terms"
            )
        lines.append("Save a context on this machine, and make it the default")
        servers = 1 + sum(settings.server for settings in self.settings[1:])
        return lines if self.setups[0].host.agent else lines + tolerance_warning(servers)


def make_plan(
    options: InitOptions, hosts: Sequence[HostFacts], version: str, taken: Sequence[str]
) -> InitPlan:
    """taken: the names of the saved contexts. Pure. Raises CliError."""
    first, *others = hosts
    if options.context in taken and not first.agent:
        raise CliError(
            f'Context "{options.context}" already exists. Choose another name with -context.'
        )
    check_names(options.settings.node, hosts, ())
    roles = "server and client" if options.settings.runs_jobs else "server"
    step = f"Create a cluster with this host as its first {roles}"
    setups, settings = (
        [plan_setup(options, first, version, step, roles, is_server=True)],
        [options.settings],
    )
    for index, host in enumerate(others, 1):
        if host.agent and not first.agent:
            raise CliError(
                f"{host.destination} is already in a cluster. Nothing was changed. "
                "Leave it out, or use `nomadpy cluster add` to extend that cluster."
            )
        # Two servers are less available than one.
        is_server = options.settings.server or index < _SERVERS <= len(hosts)
        if host.ids:
            is_server = bool(host.agent.server_id)
        own_roles = roles if is_server else "client"
        step = f"Join the cluster as a {own_roles}"
        setups.append(plan_setup(options, host, version, step, own_roles, is_server=is_server))
        is_client = options.settings.runs_jobs
        settings.append(options.settings._replace(server=is_server, client=is_client, region=""))
    return InitPlan(setups, settings, options.acme_email)


class Init(Operation[InitOptions]):
    """See `Operation`."""

    def plan(self) -> InitPlan:
        """Inspect the hosts, and check their network."""
        options = self.options
        destinations = new_destinations([options.destination, *options.others], options.settings)
        if options.context:
            contexts.validate(Context(options.context, "https://localhost"))
        # Fail now if the context could not be saved at the end.
        private_directory("hosts")
        taken = [context.name for context in contexts.list_contexts()]
        self._bundle = load_bundle(options.wheels, self.progress)
        hosts = self.hosts.open_many(list(map(Login, destinations)))
        plan = make_plan(options, [host.facts for host in hosts], self._bundle.version, taken)
        check = self._check = NetworkCheck(options, self.progress)
        if not all(host.agent for host in hosts):
            for host, settings in zip(hosts, plan.settings, strict=True):
                check.add(
                    host,
                    is_server=settings.server or host is hosts[0],
                    is_client=settings.runs_jobs,
                    advertise=settings.advertise,
                )
        # An interrupted run can leave an agent stopped, so that its ports seem to be blocked.
        check.run(may_stop=not hosts[0].agent)
        return plan._replace(setups=with_addresses(plan.setups, check, self.hosts))

    def apply(self, plan: InitPlan) -> Context:
        """Install on all hosts in parallel, create the cluster, join the other hosts, and return the saved context."""
        environments = prepare_hosts(self.hosts, plan.setups, self._bundle, needs_policies=False)
        first, *others = environments
        settings = dict(zip(environments, plan.settings, strict=True))

        def flags(host: Host) -> list[str]:
            return ([] if host.agent else self._check.configure(host)) + settings[host].flags

        enroll(first, environments[first], ["cluster", "init", *flags(first)])
        context = save_context(
            first,
            self.options.context,
            tunnel=self.options.tunnel,
            checks_token=bool(plan.setups[0].host.agent),
        )
        client = self.connect(context.settings())
        snapshot_keys.provide(client)
        if plan.acme_email:
            enable_acme(client, plan.acme_email)
        if others:
            roles = {host: "server" if settings[host].server else "client" for host in others}
            join_hosts(client, {h: Joining(environments[h], roles[h], flags(h)) for h in others})
            finish_joining(client, others)
        elif plan.setups[0].host.agent:  # Otherwise the host has just reported this.
            report_network(client, first.ids, READY_S)
        self._check.repeat_warnings()
        return context
