"""Create a cluster on a host, and save a context for it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from nomadpy.api_client import contexts
from nomadpy.api_client.contexts import Context
from nomadpy.api_client.errors import CliError
from nomadpy.provisioning import inventory
from nomadpy.provisioning.features import enable_acme, report_network
from nomadpy.provisioning.inventory import Login
from nomadpy.provisioning.remote.facts import HostFacts
from nomadpy.provisioning.remote.network_check import NetworkCheck
from nomadpy.provisioning.remote.operation import Operation
from nomadpy.provisioning.remote.saved_contexts import save_context
from nomadpy.provisioning.remote.servers import READY_S, tolerance_warning
from nomadpy.provisioning.remote.setup import (
    HostSetup,
    SetupOptions,
    enroll,
    load_bundle,
    plan_setup,
    prepare_hosts,
)


@dataclass(frozen=True, kw_only=True)
class InitOptions(SetupOptions):
    """context: defaults to the node name. tunnel: reach the API through SSH, or None to do so only if necessary."""

    destination: str
    acme_email: str = ""
    context: str = ""
    tunnel: bool | None = None


class InitPlan(NamedTuple):
    """The first host's setup."""

    setup: HostSetup
    acme_email: str

    def describe(self) -> list[str]:
        """Return the plan's lines."""
        lines = self.setup.describe()
        if self.acme_email:
            lines.append(
                f"Get HTTPS certificates for {self.acme_email} with ACME, accepting the CA's terms of service"
            )
        lines.append("Save a context on this machine, and make it the default")
        return lines if self.setup.host.agent else lines + tolerance_warning(1)


def make_plan(
    options: InitOptions, host: HostFacts, version: str, taken: Sequence[str]
) -> InitPlan:
    """taken: the names of the saved contexts. Pure. Raises CliError."""
    if options.context in taken and not host.agent:
        raise CliError(
            f'Context "{options.context}" already exists. Choose another name with -context.'
        )
    roles = "server and client" if options.settings.runs_jobs else "server"
    step = f"Create a cluster with this host as its first {roles}"
    return InitPlan(plan_setup(options, host, version, step), options.acme_email)


class Init(Operation[InitOptions]):
    """See `Operation`."""

    def plan(self) -> InitPlan:
        """Inspect the host, and check its network."""
        options, settings = self.options, self.options.settings
        if options.context:
            contexts.validate(Context(options.context, "https://localhost"))
        # Fail now if the context could not be saved at the end.
        inventory.private_directory("hosts")
        taken = [context.name for context in contexts.list_contexts()]
        self._bundle = load_bundle(options.wheels, self.progress)
        host = self.hosts.open(Login(options.destination))
        plan = make_plan(options, host.facts, self._bundle.version, taken)
        check = self._check = NetworkCheck(options, self.progress)
        if not host.agent:
            check.add(
                host, is_server=True, is_client=settings.runs_jobs, advertise=settings.advertise
            )
        check.run()
        return plan._replace(setup=plan.setup._replace(addresses=check.plan(host)))

    def apply(self, plan: InitPlan) -> Context:
        """Set the host up, and return the saved context."""
        options, host = self.options, self.hosts.of(plan.setup.host)
        arguments = ["cluster", "init", *self._check.configure(host), *options.settings.flags]
        enroll(host, prepare_hosts(self.hosts, [plan.setup], self._bundle)[host], arguments)
        context = save_context(host, options.context, tunnel=options.tunnel)
        client = self.connect(context.settings())
        if plan.acme_email:
            enable_acme(client, plan.acme_email)
        if plan.setup.host.agent:  # Otherwise the host has just reported this.
            report_network(client, host.ids, READY_S)
        self._check.repeat_warnings()
        return context
