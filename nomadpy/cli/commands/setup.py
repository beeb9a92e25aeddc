"""The `setup vault` command, which prepares a Vault for workload identities."""

import re
from typing import TYPE_CHECKING, Any

from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.cli.core.command import JSON, VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag, text
from nomadpy.cli.core.output import agreed, say, section, table
from nomadpy.runtime.errors import NomadError

if TYPE_CHECKING:
    from nomadpy.agent.vault.operator_client import OperatorClient

AUTH_PATH = "jwt-nomad"
NAME = "nomad-workloads"
"""The name of both the role and the policy."""
AUDIENCE = "vault.io"

_ROLE: dict[str, Any] = {
    "role_type": "jwt",
    "bound_audiences": [AUDIENCE],
    # Logins with the same user claim share their metadata, which the policy relies on. A job ID would not do, because two
    # namespaces can use the same one.
    "user_claim": "sub",
    "claim_mappings": {name: name for name in ("nomad_namespace", "nomad_job_id", "nomad_task")},
    "token_type": "service",
    "token_policies": [NAME],
    "token_period": "30m",
}
_NEXT_STEPS = """
Add this to the configuration of every agent, and restart them:

vault {{
  enabled = true
  address = "{address}"{namespace}

  default_identity {{
    aud = ["{audience}"]
    ttl = "1h"
  }}
}}

A task with a vault block can then read the secrets at and below {kv_path}/NAMESPACE/JOB."""


@command(
    "setup vault [options]",
    f'Let tasks log in to an existing Vault. This creates the JWT auth method "{AUTH_PATH}", and a role and a '
    f'policy named "{NAME}" that allow each job to read its own KV secrets. Existing ones are not changed.\n\n'
    "Set VAULT_ADDR and VAULT_TOKEN first. VAULT_NAMESPACE, VAULT_CACERT and the other TLS variables also apply.",
    flags=(
        text(
            "jwks-url",
            "The URL where Vault fetches the cluster's public keys. Defaults to /.well-known/jwks.json at the agent's address.",
            "url",
        ),
        text("jwks-ca-file", "The CA certificate file that Vault uses to verify that URL.", "path"),
        text(
            "kv-path",
            'The KV version 2 mount that the policy covers. Defaults to "secret".',
            "path",
        ),
        Flag(
            "destroy",
            "Remove the auth method, the role and the policy. This revokes all task tokens.",
        ),
        Flag("y", "Do not ask for confirmation."),
        Flag("check", "Only list the jobs that use Vault but have no workload identity for it."),
        JSON,
        VERBOSE,
    ),
    examples=("nomadpy setup vault -jwks-url https://nomad.example.com/.well-known/jwks.json",),
)
def vault(call: Call) -> int:
    """Set up Vault, undo that, or check the jobs."""
    if call.options.on("check"):
        if call.options.on("destroy"):
            raise UsageError("-check and -destroy cannot be used together")
        return _check(call)
    if call.options.on("json") or call.options.text("t"):
        raise UsageError("-json and -t require -check")
    from nomadpy.agent.vault.operator_client import OperatorClient

    try:
        client = OperatorClient.from_environment()
        return _destroy(call, client) if call.options.on("destroy") else _create(call, client)
    except NomadError as error:
        raise CliError(f"Error setting up Vault: {error.message}") from error


def _create(call: Call, client: OperatorClient) -> int:
    kv_path = call.options.text("kv-path").strip("/") or "secret"
    if not re.fullmatch(r"[\w./-]+", kv_path, re.ASCII):
        raise UsageError(f'invalid value "{kv_path}" for flag -kv-path: use the path of a mount')
    config = _auth_config(call)
    method = _auth_method(client)
    if method is not None and method.get("type") not in ("jwt", "oidc"):
        raise CliError(f'Vault already has an auth method of another type at "{AUTH_PATH}".')
    if not _is_confirmed(
        call,
        f"Allow all tasks that {config['jwks_url']} vouches for to log in to {client.cluster.address}?",
    ):
        return 1
    if method is None:
        client.write(f"sys/auth/{AUTH_PATH}", {"type": "jwt", "description": "Nomad workloads"})
        method = _auth_method(client) or {}
    policy = {"policy": _policy(kv_path, str(method.get("accessor")))}
    for label, path, body in (
        (f'Auth method "{AUTH_PATH}"', f"auth/{AUTH_PATH}/config", config),
        (f'Policy "{NAME}"', f"sys/policies/acl/{NAME}", policy),
        (f'Role "{NAME}"', f"auth/{AUTH_PATH}/role/{NAME}", _ROLE),
    ):
        if client.read(path):
            say(f"{label} already exists and was not changed")
        else:
            _write(client, path, body)
            say(f"{label} created")
    cluster = client.cluster
    namespace = f'\n  namespace = "{cluster.namespace}"' if cluster.namespace else ""
    say(
        _NEXT_STEPS.format(
            address=cluster.address, namespace=namespace, audience=AUDIENCE, kv_path=kv_path
        )
    )
    return 0


def _write(client: OperatorClient, path: str, body: dict[str, Any]) -> None:
    try:
        client.write(path, body)
    except NomadError as error:
        if "jwks_url" not in body or error.status != 400:
            raise
        raise CliError(
            f"Vault cannot fetch the cluster's public keys from {body['jwks_url']}.\n"
            "Use -jwks-url with a URL that Vault can reach without a client certificate, and -jwks-ca-file if it "
            "has a private CA. Vault's log has the reason."
        ) from error


def _auth_config(call: Call) -> dict[str, Any]:
    url, ca_file = call.options.text("jwks-url"), call.options.text("jwks-ca-file")
    if not url:
        settings = call.client.settings
        url = f"{settings.address.rstrip('/')}/.well-known/jwks.json"
        ca_file = ca_file or (settings.ca_cert if url.startswith("https:") else "")
    config = {"jwks_url": url, "jwt_supported_algs": ["RS256"], "default_role": NAME}
    if not call.options.text("jwks-url") and call.client.settings.ca_pem:
        config["jwks_ca_pem"] = call.client.settings.ca_pem
    if ca_file:
        from nomadpy.pki.pem import plain_pem

        try:
            with open(ca_file, "rb") as file:
                config["jwks_ca_pem"] = plain_pem(file.read(1 << 20)).decode(errors="replace")
        except OSError as error:
            raise CliError(f"Error reading {ca_file}: {error.strerror}") from error
    return config


def _policy(kv_path: str, accessor: str) -> str:
    claims = ("nomad_namespace", "nomad_job_id")
    job_path = "/".join(
        f"{{{{identity.entity.aliases.{accessor}.metadata.{claim}}}}}" for claim in claims
    )
    rules = {
        f"data/{job_path}": '"read"',
        f"data/{job_path}/*": '"read"',
        f"metadata/{job_path}/*": '"list"',
    }
    return "\n".join(
        f'path "{kv_path}/{path}" {{\n  capabilities = [{allowed}]\n}}\n'
        for path, allowed in rules.items()
    )


def _auth_method(client: OperatorClient) -> dict[str, Any] | None:
    method: dict[str, Any] | None = (client.read("sys/auth") or {}).get(f"{AUTH_PATH}/")
    return method


def _destroy(call: Call, client: OperatorClient) -> int:
    if not _is_confirmed(
        call,
        f'Remove the auth method "{AUTH_PATH}" with all its roles from {client.cluster.address}, and revoke '
        "the tokens and leases of all tasks?",
    ):
        return 1
    client.delete(f"sys/auth/{AUTH_PATH}")
    client.delete(f"sys/policies/acl/{NAME}")
    say(f'Removed the auth method "{AUTH_PATH}", its roles, and the policy "{NAME}"')
    return 0


def _is_confirmed(call: Call, question: str) -> bool:
    if call.options.on("y") or agreed(question):
        return True
    say("Vault was not changed. To skip the question, use -y.")
    return False


def _check(call: Call) -> int:
    report = call.client.get(
        "/v1/operator/upgrade-check/vault-workload-identity", doing="checking the jobs"
    )
    if call.formatted(report):
        return 0
    jobs = report["JobsWithoutVaultIdentity"]
    if not jobs:
        say("No jobs are missing a Vault workload identity")
        return 0
    section(
        "Jobs Without Workload Identity for Vault",
        table(
            "ID|Namespace|Type|Status",
            [[j["ID"], j["Namespace"], j["Type"], j["Status"]] for j in jobs],
        ),
    )
    return 0
