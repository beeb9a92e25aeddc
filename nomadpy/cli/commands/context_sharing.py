"""The `context share` and `context import` commands, which give a teammate or a CI pipeline a token of their own."""

import base64
import json
import os
import re
from urllib.parse import urlsplit

from nomadpy.api_client import contexts, known_servers
from nomadpy.api_client.client import Client
from nomadpy.api_client.contexts import Context
from nomadpy.api_client.errors import ApiError, CliError, UsageError
from nomadpy.api_client.failover import Failover
from nomadpy.api_client.known_servers import KnownServers
from nomadpy.api_client.roles import ROLE_POLICIES, ensure_policy
from nomadpy.api_client.routes.runner_login import (
    issuer_url,
    log_in_runner,
    subject_selector,
    trust_runner,
)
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
_DEFAULT_TTL = "90d"
_DEFAULT_RUNNER_TTL = "2h"
_ROLES = (*ROLE_POLICIES, "admin")
_SECRETS_IN_REACH = {
    "viewer": "A viewer can read logs, including any password that a service prints.",
    "on-call": "This role can read logs, including any password that a service prints.",
    "ci": "This role cannot read secrets back, but the code that it deploys can read its own, and it can deploy any job in the namespace.",
    "deployer": "A deployer can read every secret in the namespace. For branch builds, use another -namespace.",
}


@command(
    "context share [options] <recipient>",
    "Create a token for a teammate or a CI pipeline, and print it with the cluster's address and CA as one line for "
    "`context import`. The line is a secret, unless -issuer lets a runner log in instead. This requires a management token. The roles are:\n\n"
    "  viewer    Read the namespace's jobs, releases and logs, and list nodes.\n"
    "  planner   Read jobs and plan changes, without logs or secrets.\n"
    "  on-call   View, restart, scale and roll back.\n"
    "  ci        View and deploy, without exec or reading secrets back.\n"
    "  deployer  Also exec, and read and change secrets.\n"
    "  admin     Do anything in the cluster.\n\n"
    "The role cluster-planner is a planner in every namespace, and can also run `cluster plan`.",
    flags=(
        text("role", "One of the roles above. Defaults to viewer.", "role"),
        text(
            "ttl",
            f"How long the token lasts, such as 8h, 30d or never. Defaults to {_DEFAULT_TTL}, or to {_DEFAULT_RUNNER_TTL} for a runner's login.",
            "duration",
        ),
        text(
            "issuer",
            "Create no token, and trust the runners of this CI system: github, gitlab, or an OIDC issuer's URL.",
            "issuer",
        ),
        text(
            "subject",
            "With -issuer, the sub claim that a runner's identity token must have. It can end in :*.",
            "subject",
        ),
        text(
            "public-address", "An address at which the recipient reaches the API directly.", "url"
        ),
    ),
    operands=(1, 1),
    examples=(
        "nomadpy context share -role on-call -ttl 30d alice",
        "nomadpy context share -role ci -issuer github -subject repo:acme/shop:environment:production github",
    ),
)
def share(call: Call) -> int:
    """Give access, and print a context that has it."""
    client, role = call.client, call.options.text("role", "viewer")
    if role not in _ROLES:
        raise UsageError(f'-role must be one of {", ".join(_ROLES)}, not "{role}"')
    is_runner = bool(call.options.given.keys() & {"issuer", "subject"})
    ttl = _lifetime(call.options.text("ttl", _DEFAULT_RUNNER_TTL if is_runner else _DEFAULT_TTL))
    context = _recipient_context(call)
    grant = _trust_runner if is_runner else _create_token
    access = grant(call, role, context.namespace or "default", ttl)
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
    fields = {name: getattr(context, name) for name in _SHARED} | access
    if (known := _servers_to_share(client)).servers:
        fields["known_servers"] = known.to_json()
    say(_PREFIX + base64.b64encode(json.dumps(fields).encode()).decode())
    return 0


def _lifetime(text_: str) -> str:
    """Return a duration as the API takes it, or "" for a token that does not expire."""
    if text_ == "never":
        return ""
    if days := re.fullmatch(r"([0-9]{1,5})d", text_):
        text_ = f"{int(days[1]) * 24}h"
    if (duration_or_none(text_) or 0) <= 0:
        raise UsageError("-ttl must be a duration such as 8h or 30d, or never")
    return text_


def _create_token(call: Call, role: str, namespace: str, ttl: str) -> dict[str, str]:
    """Return the context's fields for a new token."""
    client = call.client
    request: dict[str, object] = {"Name": f"{call.operand()} ({role})", "Type": "management"}
    scope = "the whole cluster"
    if ttl:
        request["ExpirationTTL"] = ttl
    if role != "admin":
        request |= {"Type": "client", "Policies": [ensure_policy(client, role, namespace)]}
        scope = f'namespace "{namespace}"'
    try:
        token = client.put("/v1/acl/token", request, doing="creating the token")
    except ApiError as error:
        if error.code != 400 or not ttl:
            raise
        raise CliError(
            f"{error}\nThe servers' acl.token_max_expiration_ttl limits -ttl, unless that is never."
        ) from error
    expiry = f" until {stamp_text(token['ExpirationTime'])}" if token.get("ExpirationTime") else ""
    revoke = format_command(
        client.settings, "acl token delete", [token["AccessorID"]], namespace=""
    )
    warn(
        f"Gave {call.operand()} the {role} role in {scope}{expiry}. To revoke it, run: {revoke}\n"
        "Send the output privately. The recipient runs: nomadpy context import -name NAME -use FILE"
    )
    return {"token": token["SecretID"]}


def _trust_runner(call: Call, role: str, namespace: str, ttl: str) -> dict[str, str]:
    """Return the context's fields for a runner that logs in."""
    client, subject = call.client, call.options.text("subject")
    issuer = issuer_url(call.options.text("issuer"))
    selector = subject_selector(subject)
    if role == "admin" or not ttl:
        raise UsageError("-issuer cannot be combined with -role admin or -ttl never")
    if not re.fullmatch(r"[A-Za-z0-9-]{1,40}", call.operand()):
        raise UsageError(
            "With -issuer, the recipient must have up to 40 letters, digits and hyphens"
        )
    policy = ensure_policy(client, role, namespace)
    method = f"{policy}-{call.operand()}"
    trust_runner(client, method, policy, issuer, selector, ttl)
    revoke = format_command(client.settings, "acl auth-method delete", [method], namespace="")
    warn(
        f'Gave {subject} the {role} role in namespace "{namespace}". To revoke it, run: {revoke}\n'
        "The output has no secret. The runner logs in with: nomadpy context import -use FILE"
    )
    return {"auth_method": method}


@command(
    "context import [options] <file>",
    "Save the output of `context share`, from a file or from stdin for -, after checking that it works. "
    "If it was shared with -issuer, this logs in with the identity token of GitHub Actions, or the one in NOMADPY_ID_TOKEN.",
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
    shared, known, method = _decode(read_file(call.operand(), max_mb=1))
    options = call.options
    settings = shared.settings()._replace(
        client_cert=options.text("client-cert"), client_key=options.text("client-key")
    )
    verify_and_save(
        call,
        from_settings(options.text("name", shared.name), settings),
        rename="with -name",
        known=known,
        log_in=(lambda client: log_in_runner(client, method, os.environ)) if method else None,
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


def _decode(content: str) -> tuple[Context, KnownServers | None, str]:
    """Also return the auth method to log in with, or ""."""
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
    context = contexts.from_fields(shared["name"], shared)
    return context, known if known.servers else None, str(fields.get("auth_method") or "")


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
