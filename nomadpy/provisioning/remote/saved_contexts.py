"""Save and move the contexts through which this machine reaches a cluster."""

from __future__ import annotations

import itertools
import os
import re
import shlex
from urllib.parse import urlsplit

from nomadpy.api_client import contexts
from nomadpy.api_client.client import Client
from nomadpy.api_client.contexts import Context
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.config.addresses import join_host_port
from nomadpy.provisioning.progress import Progress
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
    """Save the cluster's context. Another cluster's is never replaced, because it may hold its only token."""
    secrets = host.call("credentials", ca_file=host.agent.ca_file)
    saved = {context.name: context for context in contexts.list_contexts()}
    own = [name for name, context in saved.items() if context.token == secrets["token"]]
    default = re.sub(r"[^\w.-]", "-", host.agent.name, flags=re.ASCII).strip(".-")[:100]
    base = requested or next(iter(own), default or "cluster")
    names = itertools.chain([base], (f"{base}-{number}" for number in itertools.count(2)))
    name = next(name for name in names if name in own or name not in saved)
    context = saved.get(name, Context(name, ""))._replace(
        token=secrets["token"], ca_pem=secrets["ca_pem"]
    )
    context = routed_to(context, host, tunnel=bool(context.ssh) if tunnel is None else tunnel)
    if checks_token:
        _check_token(context, host)
    contexts.save_context(context, select=select)
    return context


def _check_token(context: Context, host: Host) -> None:
    try:
        Client(context.settings(), answer_s=30).get("/v1/acl/token/self")
    except CliError as error:
        # Other errors say nothing about the token, and a context is needed to repair a cluster that is down.
        if isinstance(error, ApiError) and error.code == 403:
            command = shlex.join(["-ssh", host.destination, context.name])
            raise CliError(
                f"{host.destination} is already in a cluster, and its first token was revoked, so no context was saved.\n"
                f"To get a token for this machine, run: nomadpy context admin -use {command}"
            ) from error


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
