"""The `context` commands, which save and select clusters by name."""

import contextlib
import os
from collections.abc import Callable
from typing import Any

from nomadpy.api_client import contexts
from nomadpy.api_client.client import Client, Settings
from nomadpy.api_client.contexts import Context
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.api_client.failover import Failover
from nomadpy.api_client.known_servers import KnownServers
from nomadpy.cli.core.command import GENERAL, JSON, Call, command
from nomadpy.cli.core.connection import settings_from
from nomadpy.cli.core.flags import Flag, Options, many, text
from nomadpy.cli.core.output import say, table, warn
from nomadpy.cli.core.ssh_options import ssh_arguments
from nomadpy.local.text_input import read_file

USE = Flag("use", "Also make it the default context.")
REPLACE = Flag("replace", "Replace a different context with the same name.")
SSH_FLAGS = (
    text("ssh", "Connect to the address from this host, using your `ssh`.", "user@host"),
    many("ssh-option", "An option for `ssh -o`. Can be repeated.", "key=value"),
)
_SAVED_FLAGS = tuple(flag for flag in GENERAL if flag.kind == "text" and flag.name != "ca-path")


@command(
    "context save [options] <name>",
    "Save the current address, CA, token and namespace under a name, after checking that they work. They come "
    "from flags, the NOMAD_* environment variables or the default context, as for any other command.",
    flags=(
        USE,
        REPLACE,
        *SSH_FLAGS,
        *_SAVED_FLAGS,
    ),
    operands=(1, 1),
    general=False,
    examples=(
        "nomadpy context save -use prod",
        "nomadpy context save -context prod -namespace staging staging",
        "nomadpy context save -replace -context prod -address https://10.0.0.12:4646 prod",
    ),
)
def save(call: Call) -> int:
    """Save a context."""
    given = dict(call.options.given)
    address = given.pop("address", "") if given.get("context") else ""
    settings = settings_from(Options(given))
    if address:
        # Only the context's CA keeps its token from reaching another cluster.
        if settings.address.startswith("https://") and not address.startswith("https://"):
            raise UsageError("The context uses TLS, so -address must start with https://")
        settings = settings._replace(address=address.rstrip("/"))
    source = Client(settings)
    # A new address or SSH host must itself work.
    inherited = None if call.options.text("ssh") else source.failover
    context = from_settings(call.operand(), source.settings)
    verify_and_save(call, context, known=inherited.known if inherited else None)
    return 0


@command(
    "context list [options]",
    "List the saved contexts. An asterisk marks the default. Tokens are not shown.",
    flags=(JSON,),
    general=False,
    examples=("nomadpy context list",),
)
def list_(call: Call) -> int:
    """List contexts."""
    current = contexts.current_name()
    rows: list[dict[str, Any]] = [
        {
            "Name": context.name,
            "Address": context.address,
            "Namespace": context.namespace or "default",
            "SSH": context.ssh,
            "Default": context.name == current,
            "Servers": _server_addresses(context),
        }
        for context in contexts.list_contexts()
    ]
    if call.formatted(rows):
        return 0
    cells = [
        [
            f"{row['Name']} *" if row["Default"] else row["Name"],
            row["Address"],
            row["Namespace"],
            row["SSH"],
            ", ".join(row["Servers"]),
        ]
        for row in rows
    ]
    say(table("Name|Address|Namespace|SSH|Servers", cells) if rows else "No contexts")
    if current:
        _warn_about_overrides(current)
    return 0


@command(
    "context use [options] [<name>]",
    "Select the context that commands use by default. They ignore it when -address or NOMAD_ADDR is set.",
    flags=(Flag("none", "Select no context, so that commands use the local agent."),),
    operands=(0, 1),
    general=False,
    examples=("nomadpy context use prod", "nomadpy context use -none"),
)
def use(call: Call) -> int:
    """Select the default context."""
    name = call.operand()
    if bool(name) == call.options.on("none"):
        raise UsageError("Specify either a context name or -none")
    contexts.select_context(name)
    say(f'The default context is now "{name}"' if name else "No context is selected")
    _warn_about_overrides(name)
    return 0


@command(
    "context delete <name>",
    "Delete a context and this machine's copy of its token. The token itself stays valid.",
    operands=(1, 1),
    general=False,
    examples=("nomadpy context delete staging",),
)
def delete(call: Call) -> int:
    """Delete a context."""
    contexts.delete_context(call.operand())
    say(f'Deleted context "{call.operand()}"')
    return 0


def from_settings(name: str, settings: Settings) -> Context:
    """Return a context that connects as these settings do, with its own copy of the CA."""
    if settings.skip_verify or settings.ca_path:
        raise CliError(
            "Contexts do not support NOMAD_SKIP_VERIFY or NOMAD_CAPATH. Pass the cluster's CA with -ca-cert instead."
        )
    context = Context(name, **{field: getattr(settings, field) for field in Context._fields[1:]})
    if settings.ca_cert:
        from nomadpy.api_client.monitoring.ca_rotation import CERTIFICATE
        from nomadpy.pki.pem import plain_pem

        # The file may also hold a private key, which must not be copied.
        certificates = CERTIFICATE.findall(
            plain_pem(read_file(settings.ca_cert, max_mb=1).encode())
        )
        if not certificates:
            raise CliError(f"{settings.ca_cert} contains no PEM certificate. Check -ca-cert.")
        context = context._replace(ca_pem=b"".join(certificates).decode())
    return context._replace(
        client_cert=settings.client_cert and os.path.abspath(settings.client_cert),
        client_key=settings.client_key and os.path.abspath(settings.client_key),
    )


def verify_and_save(
    call: Call,
    context: Context,
    *,
    rename: str = "for this one",
    known: KnownServers | None = None,
    log_in: Callable[[Client], str] | None = None,
) -> None:
    """Save a context if the cluster accepts it, following -use, -replace and the SSH flags. log_in: returns its token."""
    options = ssh_arguments(call.options)
    if destination := call.options.text("ssh", context.ssh):
        from nomadpy.provisioning.ssh import parse_destination

        with contextlib.suppress(CliError):  # `validate` allows more, such as an IPv6 zone.
            destination = parse_destination(destination)
    context = context._replace(ssh=destination, ssh_options=options or context.ssh_options)
    if options and not context.ssh:
        raise UsageError("-ssh-option requires -ssh")
    contexts.validate(context)
    saved = {other.name: other for other in contexts.list_contexts()}
    if saved.get(context.name, context) != context and not call.options.on("replace"):
        raise CliError(
            f'A different context named "{context.name}" exists. Choose another name {rename}, '
            "or add -replace to discard the saved one and its token."
        )
    client = Client(context.settings(), answer_s=30.0)
    if known is not None or client.failover is None:
        uses_tls = context.address.startswith("https://")
        client.failover = Failover(known or KnownServers()) if uses_tls else None
    try:
        path = "/v1/acl/token/self" if context.token else "/v1/status/leader"
        client.get(path, doing="checking the context")
        if log_in:
            context = context._replace(token=log_in(client))
    except CliError as error:
        if not error.has_code("acl-disabled"):
            raise CliError(f"{error}\nThe context was not saved.") from error
    finally:
        client.close()
    contexts.save_context(context, select=call.options.on("use"))
    if client.failover is not None:
        client.failover.save_as(client.settings)
    report_saved(context.name, is_default=call.options.on("use"))


def report_saved(name: str, *, is_default: bool) -> None:
    """Print that a context was saved, and what keeps commands from using it."""
    if is_default:
        say(f'Saved context "{name}" as the default')
        _warn_about_overrides(name)
    else:
        say(f'Saved context "{name}". Select it with: nomadpy context use {name}')


def _server_addresses(context: Context) -> list[str]:
    failover = Client(context.settings()).failover
    return [server.address for server in failover.known.servers] if failover else []


def _warn_about_overrides(name: str) -> None:
    variables = ["NOMAD_ADDR", "NOMAD_TOKEN", "NOMAD_CACERT", "NOMAD_NAMESPACE"] if name else []
    if contexts.current_name() != name:
        variables.append("NOMADPY_CONTEXT")
    if overrides := " ".join(filter(os.environ.get, variables)):
        warn(f"Warning: This shell overrides the default context. Run: unset {overrides}")
