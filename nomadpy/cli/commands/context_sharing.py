"""The `context share` and `context import` commands, which give a teammate or a CI pipeline a token of their own."""

import base64
import json
import os
from urllib.parse import urlsplit

from nomadpy.api_client import contexts, known_servers
from nomadpy.api_client.client import Client
from nomadpy.api_client.contexts import Context
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.api_client.failover import Failover
from nomadpy.api_client.known_servers import KnownServers
from nomadpy.api_client.roles import ROLE_POLICIES, ensure_policy
from nomadpy.api_client.server_routes import with_public_host
from nomadpy.api_client.settings import format_command
from nomadpy.cli.commands.context import REPLACE, SSH_FLAGS, USE, from_settings, verify_and_save
from nomadpy.cli.core.command import Call, command
from nomadpy.cli.core.flags import text
from nomadpy.cli.core.output import say, stamp_text, warn
from nomadpy.hcl.durations import duration_or_none
from nomadpy.local.text_input import read_file

_PREFIX = "nomadpy-context-v1:"
# SSH options can run commands, and file paths belong to one machine, so neither is exported or imported.
_SHARED = ("name", "address", "token", "ca_pem", "namespace", "region", "server_name", "ssh")
_SECRETS_IN_REACH = {
    "viewer": "A viewer can read logs, including any password that a service prints.",
    "deployer": "A deployer can read every secret in the namespace. For branch builds, use another -namespace.",
}


@command(
    "context share [options] <recipient>",
    "Create a token for a teammate or a CI pipeline, and print it with the cluster's address and CA as one line for "
    "`context import`. The line is a secret. This requires a management token. The roles are:\n\n"
    "  viewer    Read the namespace's jobs and logs, and list nodes.\n"
    "  deployer  Also deploy, exec, mount host volumes and manage variables.\n"
    "  admin     Do anything in the cluster.",
    flags=(
        text("role", "viewer, deployer or admin. Defaults to viewer.", "role"),
        text(
            "ttl",
            "How long the token lasts, such as 8h. By default it does not expire.",
            "duration",
        ),
        text(
            "public-address", "An address at which the recipient reaches the API directly.", "url"
        ),
    ),
    operands=(1, 1),
    examples=("nomadpy context share -role deployer -namespace previews ci",),
)
def share(call: Call) -> int:
    """Create a token, and print a context that has it."""
    client, role = call.client, call.options.text("role", "viewer")
    if role not in (*ROLE_POLICIES, "admin"):
        raise UsageError(f'-role must be viewer, deployer or admin, not "{role}"')
    request: dict[str, object] = {"Name": f"{call.operand()} ({role})", "Type": "management"}
    if "ttl" in call.options.given:
        if (duration_or_none(call.options.text("ttl")) or 0) <= 0:
            raise UsageError("-ttl must be a duration such as 8h; the largest unit is hours")
        request["ExpirationTTL"] = call.options.text("ttl")
    context, scope = _recipient_context(call), "the whole cluster"
    if role != "admin":
        namespace = context.namespace or "default"
        request |= {"Type": "client", "Policies": [ensure_policy(client, role, namespace)]}
        scope = f'namespace "{namespace}"'
    known = _servers_to_share(client)
    token = client.put("/v1/acl/token", request, doing="creating the token")
    expiry = f" until {stamp_text(token['ExpirationTime'])}" if token.get("ExpirationTime") else ""
    revoke = format_command(
        client.settings, "acl token delete", [token["AccessorID"]], namespace=""
    )
    warn(
        f"Gave {call.operand()} the {role} role in {scope}{expiry}. To revoke it, run: {revoke}\n"
        "Send the output privately. The recipient runs: nomadpy context import -name NAME -use FILE"
    )
    if role in _SECRETS_IN_REACH:
        warn(_SECRETS_IN_REACH[role])
    if context.ssh:
        warn(
            f"The context connects through {context.ssh}, so the recipient needs an SSH login on that host. "
            "`context import -ssh` selects another user or port."
        )
    elif urlsplit(context.address).hostname in (None, "127.0.0.1", "localhost", "::1"):
        warn(f"Warning: {context.address} works only on this machine. See -public-address.")
    if context.client_cert:
        warn("Warning: Your client certificate is not shared. The recipient needs their own.")
    fields = {name: getattr(context, name) for name in _SHARED} | {"token": token["SecretID"]}
    if known.servers:
        fields["known_servers"] = known.to_json()
    say(_PREFIX + base64.b64encode(json.dumps(fields).encode()).decode())
    return 0


@command(
    "context import [options] <file>",
    "Save the output of `context share`, from a file or from stdin for -, after checking that it works.",
    flags=(
        USE,
        REPLACE,
        text("name", "The context's name. Defaults to the sender's name for the cluster.", "name"),
        *SSH_FLAGS,
        text("client-cert", "Your client certificate, if the API requires one.", "path"),
        text("client-key", "The certificate's private key.", "path"),
    ),
    operands=(1, 1),
    general=False,
    examples=("nomadpy context import -use ci.context",),
)
def import_(call: Call) -> int:
    """Save a shared context."""
    if _PREFIX in call.operand():
        raise UsageError("Pass the context in a file or on stdin, because it is a secret")
    (shared, known), options = _decode(read_file(call.operand(), max_mb=1)), call.options
    settings = shared.settings()._replace(
        client_cert=options.text("client-cert"), client_key=options.text("client-key")
    )
    verify_and_save(
        call,
        from_settings(options.text("name", shared.name), settings),
        rename="with -name",
        known=known,
    )
    # GitHub Actions and GitLab report whether the runner outlives the job.
    is_reused = (
        os.environ.get("RUNNER_ENVIRONMENT") == "self-hosted"
        or os.environ.get("CI_SHARED_ENVIRONMENT") == "true"
    )
    if is_reused and not os.environ.get("NOMADPY_CONFIG_DIR"):
        warn(
            "Warning: later jobs on this runner can use the context's token. "
            "Set NOMADPY_CONFIG_DIR to a directory that is deleted after the run."
        )
    return 0


def _decode(content: str) -> tuple[Context, KnownServers | None]:
    # Email and chat programs wrap long lines.
    encoded = "".join(content.split()).partition(_PREFIX)[2]
    try:
        fields = json.loads(base64.b64decode(encoded, validate=True))
        shared = {name: fields[name] for name in _SHARED}
    except ValueError, KeyError, TypeError, RecursionError:
        raise CliError(
            f"The input is not a complete context. Use the output of `nomadpy context share`, which starts with {_PREFIX}"
        ) from None
    known = known_servers.from_json(fields.get("known_servers"))
    return contexts.from_fields(shared["name"], shared), known if known.servers else None


def _servers_to_share(client: Client) -> KnownServers:
    if not client.settings.address.startswith("https://"):
        return KnownServers()
    client.failover = failover = client.failover or Failover(KnownServers())
    client.locate()
    return failover.known._replace(servers=tuple(map(with_public_host, failover.known.servers)))


def _recipient_context(call: Call) -> Context:
    settings = call.client.settings
    if settings.namespace == "*":
        raise UsageError("Specify a single namespace instead of *")
    host = urlsplit(settings.address).hostname or "local"
    context = from_settings(settings.context or host.strip(":"), settings._replace(token=""))
    if address := call.options.text("public-address"):
        # The agent's certificate may not list its public address.
        context = context._replace(address=address, ssh="", server_name=context.server_name or host)
    contexts.validate(context)
    return context
