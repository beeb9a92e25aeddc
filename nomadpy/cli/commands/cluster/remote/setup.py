"""`cluster init -ssh` and `cluster add`: install the software, and run the local setup command on each host."""

from __future__ import annotations

import contextlib
import itertools
import os
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple
from urllib.parse import urlsplit

from nomadpy.api_client import contexts
from nomadpy.api_client.client import Client
from nomadpy.api_client.contexts import Context
from nomadpy.api_client.errors import CliError
from nomadpy.cli.commands.cluster.features import enable_acme, report_network
from nomadpy.cli.commands.cluster.port_offer import offer_closed_ports
from nomadpy.cli.commands.cluster.remote.hosts import (
    Connections,
    Host,
    api,
    confirm,
    in_parallel,
    lasting_problem,
    load_bundle,
)
from nomadpy.cli.commands.cluster.remote.network_check import NetworkCheck
from nomadpy.cli.commands.cluster.remote.outside import report_shared_contexts
from nomadpy.cli.commands.cluster.remote.servers import server_health
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.flags import UsageError
from nomadpy.cli.core.output import say, warn
from nomadpy.config.addresses import join_host_port
from nomadpy.doctor.cluster import check_hosts
from nomadpy.provisioning import inventory
from nomadpy.provisioning.bundle import Bundle
from nomadpy.provisioning.host import packages
from nomadpy.provisioning.inventory import Login, Member
from nomadpy.provisioning.ssh import parse_destination

_PER_HOST = ("advertise", "public-address", "bind", "node")
_FORWARDED = (*_PER_HOST, "server", "client", "dc", "raw-exec", "adopt", "config-dir", "data-dir")
_TOKEN_TTL_NS = 30 * 60 * 10**9
_READY_S = 120


def create_cluster(call: Call) -> None:
    """Create a cluster on a host, and save a context for it."""
    options = call.options
    for flag in ("restore", "all-hosts-lost", "backup-key", "no-service"):
        if options.given.get(flag):
            raise UsageError(f"-{flag} cannot be combined with -ssh. Run the command on the host")
    if name := options.text("context"):
        contexts.validate(Context(name, "https://localhost"))
    # Fail now if the context could not be saved at the end.
    inventory.private_directory("hosts")
    taken = [context.name for context in contexts.list_contexts()]
    bundle, email = load_bundle(call), options.text("acme-email")
    with Connections(call) as connections:
        host = connections.open(Login(options.text("ssh")))
        is_rerun = bool(host.agent)
        if name in taken and not is_rerun:
            raise CliError(f'Context "{name}" already exists. Choose another name with -context.')
        roles = "server and client" if _runs_jobs(call) else "server"
        plan = plan_host(
            call, host, bundle, f"Create a cluster with this host as its first {roles}"
        )
        check = NetworkCheck(call)
        if not is_rerun:
            check.add(
                host,
                is_server=True,
                is_client=_runs_jobs(call),
                advertise=options.text("advertise"),
            )
        check.run()
        plan += check.plan(host)
        if email:
            plan.append(
                f"Get HTTPS certificates for {email} with ACME, accepting the CA's terms of service"
            )
        if not confirm(call, [*plan, "Save a context on this machine, and make it the default"]):
            return
        arguments = [
            "cluster",
            "init",
            *check.configure(host),
            *_flags(call, (*_FORWARDED, "region")),
        ]
        _enroll(host, prepare_host(call, host, bundle), arguments)
        context = save_context(call, host)
    client = Client(context.settings(), answer_s=60)
    if email:
        enable_acme(client, email)
    if is_rerun:  # Otherwise the host has just reported this.
        report_network(client, host.ids, _READY_S)
    check.repeat_warnings()
    _offer_closed_ports(call, client, [host])
    route = f"through SSH to {context.ssh}" if context.ssh else f"at {context.address}"
    say(
        f'\nThe cluster is running. The context "{context.name}" reaches it {route}.\n\n'
        "Deploy an application:  nomadpy up\n"
        "Add hosts:              nomadpy cluster add -server -client USER@HOST USER@HOST"
    )
    warn_of_overrides()


def warn_of_overrides() -> None:
    """Warn about environment variables that take precedence over a new context."""
    for variable in ("NOMAD_ADDR", "NOMAD_TOKEN", "NOMAD_CACERT", "NOMADPY_CONTEXT"):
        if os.environ.get(variable):
            warn(f"Warning: {variable} overrides the new context. Run: unset {variable}")


def add_hosts(call: Call) -> None:
    """Join hosts to the cluster."""
    destinations = list(dict.fromkeys(map(parse_destination, call.operands)))
    for flag in _PER_HOST:
        if call.options.text(flag) and len(destinations) > 1:
            raise UsageError(f"-{flag} applies to one host. Add the hosts one at a time")
    client = api(call)
    client.get("/v1/cluster/join-tokens", doing="checking your permission to add hosts")
    members = inventory.members(client)
    with Connections(call) as connections:
        hosts = open_new_hosts(connections, destinations, members)
        addition = Addition(call, client, hosts, members)
        if not confirm(call, addition.plan(connections), required=addition.moves_tasks):
            return
        addition.run()
    say(f"\nIn the cluster: {', '.join(host.agent['name'] for host in hosts)}")
    if call.options.on("server"):
        report_shared_contexts(client)


def open_new_hosts(
    connections: Connections, destinations: Sequence[str], members: Sequence[Member]
) -> list[Host]:
    """Connect to hosts with the SSH options that reach the existing ones."""
    ssh_options = next(
        (login.options for login in map(connections.login, members) if login.options), ()
    )
    return connections.open_many([Login(destination, ssh_options) for destination in destinations])


class Addition:
    """Joins connected hosts to a cluster, with the flags of `cluster add`."""

    def __init__(
        self, call: Call, client: Client, hosts: Sequence[Host], members: Sequence[Member]
    ) -> None:
        self._call, self._client, self._hosts, self._members = call, client, hosts, members
        self._bundle = load_bundle(call)
        self._role = "server" if call.options.on("server") else "client"
        self._check = NetworkCheck(call)

    @property
    def moves_tasks(self) -> bool:
        """Whether the plan changes the address of a member that runs tasks."""
        return any(not peer.is_idle for peer in self._check.layout.moves)

    def plan(self, connections: Connections) -> list[str]:
        """Check the hosts, and describe the steps. Raises CliError for a host that cannot join."""
        call, hosts, members, bundle = self._call, self._hosts, self._members, self._bundle
        if others := {m.version for m in members if m.is_server and m.is_up} - {bundle.version}:
            warn(
                f"Warning: the servers run {', '.join(sorted(others))}, but new hosts get this CLI's version, "
                f"{bundle.version}. To run one version everywhere, use `nomadpy cluster upgrade`."
            )
        _check_names(call, hosts, members)
        is_server = self._role == "server"
        step = f"Join the cluster as a {'server and client' if is_server and _runs_jobs(call) else self._role}"
        steps, check = {host: plan_host(call, host, bundle, step) for host in hosts}, self._check
        if new_hosts := [host for host in hosts if not host.agent]:
            for host in new_hosts:
                check.add(
                    host,
                    is_server=is_server,
                    is_client=_runs_jobs(call),
                    advertise=call.options.text("advertise"),
                )
            check.add_cluster(connections, self._client, members, bundle.version)
        check.run()
        plan = check.plan_moves()
        plan += [line for host in hosts for line in (*steps[host], *check.plan(host))]
        new_servers = sum(is_server and not host.agent for host in hosts)
        if new_servers and new_servers + sum(member.is_server for member in members) == 2:
            plan += _two_server_warning(next(host for host in hosts if not host.agent))
        return plan

    def inherit(self, host: Host, text: str) -> None:
        """Give a host configuration that its other files override."""
        host.call("save_inherited", config_dir=self._check.config_dir(host), text=text)

    def run(self) -> None:
        """Install and join each host, and report the settings on which hosts then differ."""
        call, client, hosts = self._call, self._client, self._hosts
        check = self._check
        environments = in_parallel(lambda host: prepare_host(call, host, self._bundle), hosts)
        for host in check.moving:
            check.move(client, host)
        join_hosts(
            client,
            {
                host: Joining(
                    environment, self._role, [*check.configure(host), *_flags(call, _FORWARDED)]
                )
                for host, environment in zip(hosts, environments, strict=True)
            },
        )
        if self._role == "server":
            wait_for_voters(client, [host for host in hosts if host.agent["server_id"]])
            client.locate()  # The context must know the new servers before the first one fails.
        report_network(client, [member_id for host in hosts for member_id in host.ids], _READY_S)
        for finding in check_hosts(lambda path: client.raw("GET", path)):
            if finding.is_problem:
                warn(f"Warning: {finding.message}. {finding.fix}")
        check.repeat_warnings()
        _offer_closed_ports(call, client, hosts)


def routed_to(context: Context, host: Host, *, tunnel: bool) -> Context:
    """Return the context with a server's address, through SSH if `tunnel` is set or the API port is unreachable."""
    local = urlsplit(host.agent["local_url"])
    context = context._replace(server_name=f"server.{host.agent['region']}.nomad")
    if not tunnel:
        address = f"{local.scheme}://{join_host_port(host.hostname(), local.port or 0)}"
        direct = context._replace(address=address, ssh="", ssh_options=())
        try:
            Client(direct.settings(), answer_s=30).raw("GET", "/v1/agent/health")
            return direct
        except CliError:
            host.report(f"{address} is unreachable from this machine, so the context uses SSH")
    return context._replace(address=local.geturl(), ssh=host.destination, ssh_options=host.options)


def _two_server_warning(host: Host) -> list[str]:
    return [
        "Warning: Two servers tolerate no failure. The cluster loses quorum if either one fails, so it is less available than with one.",
        f"  Add a third server as well, or add this host as a client by leaving out -server: nomadpy cluster add {host.destination}",
    ]


def _offer_closed_ports(call: Call, client: Client, hosts: Sequence[Host]) -> None:
    addresses = (host.hostname() for host in hosts)
    offer_closed_ports(client, addresses, may_prompt=not call.options.on("yes"))


def _runs_jobs(call: Call) -> bool:
    return call.options.on("client") or not call.options.on("server")


def _flags(call: Call, names: Sequence[str]) -> list[str]:
    return [f"-{name}={value}" for name, value in call.options.given.items() if name in names]


def _missing(call: Call, host: Host) -> list[str]:
    if not call.options.given.get("install-packages", True):
        return []
    names: list[str] = host.facts["missing_for_install"]
    return names + (host.facts["missing_for_client"] if _runs_jobs(call) else [])


def plan_host(call: Call, host: Host, bundle: Bundle, last_step: str) -> list[str]:
    """Describe a host's setup. Raises CliError if it cannot be set up."""
    if not host.facts["has_systemd"]:
        raise CliError(
            f"{host.destination} does not run systemd. Install nomadpy there by hand, and pass -no-service to "
            "`cluster init` or `cluster join`."
        )
    if host.facts["is_partly_removed"]:
        raise CliError(
            f"The removal of {host.destination} was interrupted. Finish it first: nomadpy cluster remove {host.destination}"
        )
    steps = []
    if missing := _missing(call, host):
        steps.append(packages.plan(missing, supported=host.facts["has_apt"]))
    if host.agent:
        steps.append("Keep the installed version and configuration, and finish the setup if needed")
    else:
        steps += [f"Install nomadpy {bundle.version} in /opt/nomadpy", last_step]
    return [f"{host.destination} ({host.facts['hostname']})", *(f"  {step}" for step in steps)]


def _check_names(call: Call, hosts: Sequence[Host], members: Sequence[Member]) -> None:
    """Reject duplicate names, which hosts that were cloned from one image often have."""
    taken = {member.name for member in members if member.is_up}
    for host in hosts:
        name = call.options.text("node") or host.facts["hostname"]
        if name in taken and not host.agent:
            raise CliError(
                f'{host.destination} is named "{name}", like another host. '
                "Change its hostname, or add it separately with -node NAME."
            )
        taken.add(name)


def prepare_host(call: Call, host: Host, bundle: Bundle) -> str:
    """Install what the host lacks, and return the path of its nomadpy environment."""
    host.install_packages(_missing(call, host))
    return str(host.agent.get("environment") or host.install(bundle))


def _enroll(host: Host, environment: str, arguments: list[str]) -> None:
    host.report("Checking the host and starting the agent")
    host.call("enroll", environment=environment, arguments=arguments)
    host.inspect()
    host.remember()
    host.report(f"{host.agent['name']} is running, and advertises {host.agent['advertised']}")


class Joining(NamedTuple):
    """How a host joins. environment: the path of its installation. flags: for `cluster join`."""

    environment: str
    role: str
    flags: list[str]


def join_hosts(client: Client, hosts: Mapping[Host, Joining]) -> None:
    """Join hosts at the same time, each with a single-use token."""

    def join(host: Host) -> None:
        _enroll(
            host, hosts[host].environment, ["cluster", "join", *hosts[host].flags, tokens[host]]
        )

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
            warn(f"Warning: could not delete join token {token['ID']}. It expires in 30 minutes.")


def wait_for_voters(client: Client, hosts: Sequence[Host]) -> None:
    """Wait until these servers are voters. Raises CliError."""

    def waiting() -> str:
        voters = {server["ID"] for server in server_health(client) if server["Voter"]}
        return ", ".join(host.destination for host in hosts if voters.isdisjoint(host.ids))

    say("Waiting for the new servers to become voters")
    if problem := lasting_problem(waiting, _READY_S):
        raise CliError(
            f"Not every new server is a voter yet: {problem}. "
            "Check that the servers can reach each other on TCP port 4647, and rerun this command."
        )


def save_context(call: Call, host: Host, *, select: bool = True) -> Context:
    """Save the cluster's context. Another cluster's is never replaced, because it may hold its only token."""
    secrets = host.call("credentials", ca_file=host.agent["ca_file"])
    saved = {context.name: context for context in contexts.list_contexts()}
    own = [name for name, context in saved.items() if context.token == secrets["token"]]
    default = re.sub(r"[^\w.-]", "-", host.agent["name"], flags=re.ASCII).strip(".-")[:100]
    base = call.options.text("context") or next(iter(own), default or "cluster")
    names = itertools.chain([base], (f"{base}-{number}" for number in itertools.count(2)))
    name = next(name for name in names if name in own or name not in saved)
    context = saved.get(name, Context(name, ""))._replace(
        token=secrets["token"], ca_pem=secrets["ca_pem"]
    )
    context = routed_to(context, host, tunnel=call.options.given.get("tunnel", bool(context.ssh)))
    contexts.save_context(context, select=select)
    return context
