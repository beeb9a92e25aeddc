"""The `ingress login` command, which puts sites behind an OIDC provider with oauth2-proxy."""

import re
from pathlib import Path
from typing import Any

from nomadpy.api_client.errors import CliError, UsageError, ignoring_status
from nomadpy.api_client.namespaces import requires_group_network
from nomadpy.api_client.oidc_discovery import supported_scopes
from nomadpy.cli.commands.ingress.middleware import define
from nomadpy.cli.core.command import Call, command
from nomadpy.cli.core.flags import Flag, Options, many, text
from nomadpy.cli.core.output import say, warn
from nomadpy.importers.jobs.hcl_text import Block, Verbatim
from nomadpy.importers.model import reference
from nomadpy.local.text_input import read_file
from nomadpy.models.network.ingress import is_valid_host
from nomadpy.models.network.middleware import DEFINITIONS, ForwardAuth, Middleware
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.files.presence import exists
from nomadpy.runtime.printable import one_line

_IMAGE = "quay.io/oauth2-proxy/oauth2-proxy:v7.15.6"
_OUTDATED_IMAGE = "quay.io/oauth2-proxy/oauth2-proxy:v7.15.1"
"""An unedited job file with this image is replaced without -force."""
_SCOPES = "openid email profile"
_IDENTITY_HEADERS = [
    f"X-Auth-Request-{part}" for part in ("User", "Email", "Groups", "Preferred-Username")
]
_SECRETS = """{{ with nomadVar "nomad/jobs/NAME" }}
OAUTH2_PROXY_CLIENT_SECRET={{ .client_secret.Value | toJSON }}
OAUTH2_PROXY_COOKIE_SECRET={{ .cookie_secret.Value | toJSON }}
{{ end }}
"""


@command(
    "ingress login [options] <name>",
    "Set up login with an OIDC provider. Writes an oauth2-proxy job to NAME.nomad.hcl, stores its secrets in a variable, and "
    "defines the middleware NAME for routes to use. Running it again keeps users logged in.",
    flags=(
        text("issuer", "The provider's issuer URL. Required.", "url"),
        text("client-id", "The OAuth client ID. Required.", "id"),
        text(
            "client-secret-file",
            "A file with the client secret, or - for stdin. Required the first time.",
            "path",
        ),
        many("host", "A host name to protect. Required, and repeatable.", "name"),
        many("email-domain", "Allow email addresses in this domain. Repeatable.", "domain"),
        many("group", "Allow only members of this group. Repeatable.", "name"),
        text(
            "scope",
            f'The scopes to request. Default: "{_SCOPES}", and with -group also "groups" if the provider lists it.',
            "scopes",
        ),
        text(
            "certificate",
            "The `certificate` setting of the hosts' ingress blocks, if they have one.",
            "name",
        ),
        text("image", "The oauth2-proxy image to run instead of the official one.", "image"),
        text(
            "program",
            "Run the oauth2-proxy at this path on the nodes with the exec driver, instead of an image.",
            "path",
        ),
        Flag("force", "Overwrite an existing job file."),
    ),
    operands=(1, 1),
    examples=(
        "nomadpy ingress login -issuer https://accounts.google.com -client-id ID -client-secret-file secret.txt "
        "-email-domain example.org -host wiki.example.org sso",
    ),
)
def login(call: Call) -> int:
    """Generate a login job."""
    name, options = call.operand(), call.options
    _check(name, options)
    path = Path(f"{name}.nomad.hcl")
    namespace = call.client.settings.namespace or "default"
    mode = "bridge" if requires_group_network(call.client, namespace) else ""
    job = _job(name, namespace, options, _IMAGE, mode=mode, scope=_scope(options)).text()
    outdated = _job(name, namespace, options, _OUTDATED_IMAGE).text()
    if exists(path) and not options.on("force") and read_file(str(path)) not in (job, outdated):
        raise CliError(
            f"{path} already exists with other settings. Edit it, or replace it with -force."
        )
    stored = _variable(call, f"nomad/jobs/{name}")
    is_defined = bool(_variable(call, DEFINITIONS + name))
    if is_defined and "cookie_secret" not in (stored.get("Items") or {}):
        raise CliError(
            f'Middleware "{name}" already exists, and is not a login. Choose another name.'
        )
    _store_secrets(call, name, stored)
    if not is_defined:
        auth = ForwardAuth(service=name, response_headers=_IDENTITY_HEADERS)
        define(call.client, name, [Middleware(redirect_https=True, forward_auth=auth)])
    try:
        path.write_text(job, encoding="utf-8")
    except OSError as error:
        raise CliError(f"Cannot write {path}: {error.strerror}") from error
    say(f"Wrote {path}\n\nNext steps:\n  1. Register these redirect URIs with the provider:")
    for host in options.many("host"):
        say(f"       https://{host}/oauth2/callback")
    say(f"  2. nomadpy job run {path}")
    say(f'  3. Add this to each site\'s ingress block: middleware {{ use = ["{name}"] }}')
    return 0


def _check(name: str, options: Options) -> None:
    if not re.fullmatch(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?", name):
        raise UsageError(f"the name {name!r} must be up to 63 lowercase letters, digits or hyphens")
    if not re.fullmatch(r"https?://\S+", options.text("issuer")):
        raise UsageError("-issuer must be the provider's URL, such as https://accounts.google.com")
    if not (options.text("client-id") and options.many("host")):
        raise UsageError("-client-id and -host are required")
    for host in options.many("host"):
        if "*" in host or not is_valid_host(host):
            raise UsageError(f"-host must be a name such as wiki.example.org, not {host!r}")
    allowed = [*options.many("email-domain"), *options.many("group")]
    if not (allowed and all(allowed)):
        raise UsageError("specify who can log in with -email-domain or -group")
    if "openid" not in (options.text("scope") or _SCOPES).split():
        raise UsageError(f'-scope must include openid, as in "{_SCOPES}"')
    if options.text("image") and options.text("program"):
        raise UsageError("specify either -image or -program")


def _scope(options: Options) -> str:
    """oauth2-proxy adds the scope "groups" to check groups. Dex and Okta need it, but Entra and Keycloak reject it."""
    if options.text("scope") or not options.many("group"):
        return options.text("scope")
    try:
        if "groups" in supported_scopes(options.text("issuer")):
            return f"{_SCOPES} groups"
    except CliError as error:
        warn(
            one_line(
                f'{error}. If it has a scope for groups, add -force -scope "{_SCOPES} groups".'
            )
        )
    warn('Nobody can log in unless the provider puts a "groups" claim in its ID tokens.')
    return _SCOPES


def _variable(call: Call, path: str) -> dict[str, Any]:
    with ignoring_status(404):
        return dict(call.client.get(f"/v1/var/{path}", doing=f"reading {path}"))
    return {}


def _store_secrets(call: Call, name: str, stored: dict[str, Any]) -> None:
    items = {"cookie_secret": SystemEntropy().token_bytes(16).hex(), **(stored.get("Items") or {})}
    if file := call.options.text("client-secret-file"):
        items["client_secret"] = read_file(file, max_mb=1).strip()
    if not items.get("client_secret"):
        raise UsageError("-client-secret-file must name a file with the client secret")
    if items != stored.get("Items"):
        cas = {"cas": str(stored.get("ModifyIndex", 0))}
        call.client.put(
            f"/v1/var/nomad/jobs/{name}", {"Items": items}, cas, doing="storing the secrets"
        )


def _job(
    name: str, namespace: str, options: Options, image: str, *, mode: str = "", scope: str = ""
) -> Block:
    job = Block("job", name, namespace=namespace)
    group = job.add("group", "login", count=2, shutdown_delay="2s")
    group.add("spread", attribute=reference("node.unique.id"))
    group.add("update", auto_revert=True, min_healthy_time="2s")
    group.add("network", mode=mode).add("port", "http")
    service = group.add("service", name=name, port="http", provider="nomad")
    service.add("check", type="http", path="/ping", interval="3s", timeout="2s")
    # Each host has its own callback and cookie, so that other sites in the domain never see a session.
    service.add(
        "ingress",
        host_names=options.many("host"),
        paths=["/oauth2"],
        certificate=options.text("certificate"),
    )
    program = options.text("program")
    task = group.add("task", "oauth2-proxy", driver="exec" if program else "docker")
    source = (
        {"command": program}
        if program
        else {"image": options.text("image") or image, "ports": ["http"]}
    )
    task.add("config", **source, args=_arguments(name, options, scope))
    secrets = Verbatim(_SECRETS.replace("NAME", name))
    task.add(
        "template", destination="secrets/login.env", env=True, change_mode="deploy", data=secrets
    )
    task.add("resources", cpu=100, memory=128)
    return job


def _arguments(name: str, options: Options, scope: str) -> list[str]:
    # oauth2-proxy reads lists as CSV, and a directory's group names often have commas.
    groups = [
        '"{}"'.format(group.replace('"', '""')) if re.search('[,"]', group) else group
        for group in options.many("group")
    ]
    return [
        f"--http-address=0.0.0.0:{reference('NOMAD_PORT_http')}",
        "--provider=oidc",
        f"--oidc-issuer-url={options.text('issuer')}",
        f"--client-id={options.text('client-id')}",
        *(
            f"--email-domain={domain.removeprefix('@')}"
            for domain in options.many("email-domain") or ["*"]
        ),
        *(f"--allowed-group={group}" for group in groups),
        *([f"--scope={scope}"] if scope else []),
        *(f"--whitelist-domain={host}:*" for host in options.many("host")),
        f"--cookie-name=__Host-{name}",
        "--cookie-expire=12h",
        "--cookie-samesite=lax",
        "--cookie-csrf-per-request",
        "--cookie-csrf-per-request-limit=10",
        "--code-challenge-method=S256",
        "--reverse-proxy",
        "--set-xauthrequest",
        "--skip-provider-button",
        "--request-logging=false",
        "--upstream=static://202",
    ]
