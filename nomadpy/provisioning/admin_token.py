"""Get a management token from the server on this host. As a script, it takes configuration paths and prints JSON."""

import contextlib
import getpass
import json
import os
import re
import sys
from pathlib import Path

from nomadpy.api_client.client import Client
from nomadpy.api_client.contexts import Context
from nomadpy.api_client.errors import CliError
from nomadpy.config.load import load
from nomadpy.pki.admin_proof import proof_path
from nomadpy.pki.pem import plain_pem
from nomadpy.provisioning.host.describe import describe
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.errors import NomadError

_CERTIFICATE = re.compile(r"-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----\n?")
_ADVICE = "Run this command as root on a server, or add -ssh USER@SERVER."


def admin_context(config_paths: list[str]) -> tuple[Context, str]:
    """Create a token, and return an unnamed context that has it, and its accessor ID. Raises CliError."""
    try:
        return _request(config_paths)
    except NomadError as error:
        raise CliError(
            f"Cannot read the agent's configuration: {error.message}\n{_ADVICE}"
        ) from error
    except OSError as error:
        raise CliError(f"Cannot access {error.filename}: {error.strerror}.\n{_ADVICE}") from error


def _request(config_paths: list[str]) -> tuple[Context, str]:
    config = load(config_paths, {})
    if not config.server.enabled:
        raise CliError(f"This host is not a server. {_ADVICE}")
    agent = describe(config_paths)
    certificate, key = agent["certificate"] or ("", "")
    ca = plain_pem(Path(agent["ca_file"]).read_bytes()).decode() if config.tls.http else ""
    context = Context(
        "",
        agent["local_url"],
        # The file may also hold a private key, which must not be copied.
        ca_pem="".join(_CERTIFICATE.findall(ca)),
        server_name=f"server.{config.region}.nomad",
        client_cert=certificate,
        client_key=key,
    )
    secret = SystemEntropy().uuid()
    proof = proof_path(config.server.data_dir, secret)
    proof.touch(0o600, exist_ok=False)
    try:
        with contextlib.closing(Client(context.settings(), answer_s=60)) as client:
            request = {"Proof": secret, "User": os.environ.get("SUDO_USER") or getpass.getuser()}
            token = client.put("/v1/agent/admin-token", request, doing="creating the token")
    finally:
        proof.unlink(missing_ok=True)
    address = f"{context.address.partition(':')[0]}://{agent['advertised']}"
    return context._replace(address=address, token=token["SecretID"]), token["AccessorID"]


def _main() -> None:
    try:
        context, accessor_id = admin_context(sys.argv[1:])
    except CliError as error:
        sys.exit(str(error))
    json.dump(
        {"token": context.token, "ca_pem": context.ca_pem, "accessor_id": accessor_id}, sys.stdout
    )


if __name__ == "__main__":
    _main()
