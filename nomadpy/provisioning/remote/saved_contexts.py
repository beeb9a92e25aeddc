"""Save and move the contexts through which this machine reaches a cluster."""

import contextlib
import itertools
import os
import re
import shlex
from collections.abc import Collection, Sequence
from urllib.parse import urlsplit

from nomadpy.api_client import contexts
from nomadpy.api_client.client import Client
from nomadpy.api_client.contexts import Context
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.monitoring.retrying_reads import RetryingReader
from nomadpy.config.addresses import join_host_port
from nomadpy.provisioning.progress import Progress
from nomadpy.provisioning.remote import own_token
from nomadpy.provisioning.remote.hosts import Host


def routed_to(context: Context, host: Host, *, tunnel: bool) -> Context:
    """Return the context with a server's address, through SSH if `tunnel` is set or the API port is unreachable."""
    local = urlsplit(host.agent.local_url)
    context = context._replace(server_name=f"server.{host.agent.region}.nomad")
    if not tunnel:
        address = f"{local.scheme}://{join_host_port(host.hostname(), local.port or 0)}"
        direct = context._replace(address=address, ssh="", ssh_options=())
        try:
            Client(direct.settings(), answer_s=30).raw("GET", "/v1/agent/health")
            return direct
        except CliError:
            host.report(f"{address} is unreachable from this machine, so the context uses SSH")
    return context._replace(address=local.geturl(), ssh=host.destination, ssh_options=host.options)


def save_context(
    host: Host,
    requested: str = "",
    *,
    tunnel: bool | None = None,
    select: bool = True,
    checks_token: bool = False,
) -> Context:
    """Save the cluster's context, with a token for this machine. Another cluster's is never replaced, because it may hold its only token."""
    secrets = host.call("credentials", ca_file=host.agent.ca_file)
    saved = contexts.list_contexts()
    shared = Context("", "", secrets["token"], secrets["ca_pem"])
    uses_ssh = any((row.ssh, row.ca_pem) == (host.destination, shared.ca_pem) for row in saved)
    shared = routed_to(shared, host, tunnel=uses_ssh if tunnel is None else tunnel)

    def choose(tokens: Collection[str]) -> Context:
        return _chosen_context(saved, {shared.token, *tokens}, requested, host.agent.name)

    logging_in = host.prompting() if shared.ssh else contextlib.nullcontext()
    with logging_in, contextlib.closing(Client(shared.settings(), answer_s=30)) as client:
        try:
            first = RetryingReader(client, host.report).get(
                "/v1/acl/token/self", doing="checking the token"
            )
            context = choose(own_token.issued_secrets(client, first))
            if context.token in ("", shared.token):
                context = context._replace(token=own_token.create(client, first))
        except CliError as error:
            context = choose([row.token for row in saved if _route(row) == _route(shared)])
            command = (
                f"nomadpy context admin -use {shlex.join(['-ssh', host.destination, context.name])}"
            )
            if checks_token and isinstance(error, ApiError) and error.code == 403:
                raise CliError(
                    f"{host.destination} is already in a cluster, and its first token was revoked, so no context was saved.\n"
                    f"To get a token for this machine, run: {command}"
                ) from error
            # A context is needed to repair a cluster that is down.
            if context.token in ("", shared.token):
                context = context._replace(token=shared.token)
                host.report(
                    f"Warning: this machine got no token of its own, so it uses the one in admin.env. Rerun this command later. {error}"
                )
    if tunnel is None and context.ssh:
        shared = routed_to(shared, host, tunnel=True)
    context = context._replace(
        ca_pem=shared.ca_pem,
        address=shared.address,
        server_name=shared.server_name,
        ssh=shared.ssh,
        ssh_options=shared.ssh_options,
    )
    contexts.save_context(context, select=select)
    return context


def _route(context: Context) -> tuple[str, str, str]:
    return context.address, context.ssh, context.ca_pem


def _chosen_context(
    saved: Sequence[Context], tokens: Collection[str], requested: str, node: str
) -> Context:
    """Return the saved context that has one of the cluster's tokens, or an empty one with an unused name."""
    by_name = {context.name: context for context in saved}
    own = [context.name for context in saved if context.token in tokens]
    default = re.sub(r"[^\w.-]", "-", node, flags=re.ASCII).strip(".-")[:100]
    base = requested or next(iter(own), default or "cluster")
    names = itertools.chain([base], (f"{base}-{number}" for number in itertools.count(2)))
    name = next(name for name in names if name in own or name not in by_name)
    return by_name.get(name, Context(name, ""))


def move_context(name: str, successor: Host) -> None:
    """Point a context at another server."""
    context = contexts.get_context(name)
    context = routed_to(context, successor, tunnel=bool(context.ssh))
    Client(context.settings(), answer_s=60).get("/v1/status/leader")
    contexts.save_context(context)
    Client(context.settings()).locate()


def context_lost_its_server(client: Client) -> bool:
    """Whether the address in the client's context no longer belongs to a member."""
    known = client.failover and client.failover.known
    if not (known and known.preferred):
        return False
    return all(server.address != known.home for server in known.servers)


def repair_context(client: Client, successor: Host) -> None:
    """If the context's own server is no longer a member, point it at another one."""
    if successor.agent.server_id and context_lost_its_server(client):
        move_context(client.settings.context, successor)
        client.report(
            f'The context "{client.settings.context}" now points at {successor.destination}'
        )


def warn_of_overrides(progress: Progress) -> None:
    """Warn about environment variables that take precedence over a new context."""
    for variable in ("NOMAD_ADDR", "NOMAD_TOKEN", "NOMAD_CACERT", "NOMADPY_CONTEXT"):
        if os.environ.get(variable):
            progress.warn(f"Warning: {variable} overrides the new context. Run: unset {variable}")
