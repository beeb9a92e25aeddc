"""Read the agent's address and the caller's credentials from flags and the environment."""

from __future__ import annotations

import os

from nomadpy.api_client.client import DEFAULT_ADDRESS, Settings
from nomadpy.api_client.errors import CliError
from nomadpy.cli.core.flags import Options


def settings_from(options: Options) -> Settings:
    """Read settings from flags, then the environment. Raises CliError if the token is not a valid header value."""

    def choose(flag: str, variable: str, default: str = "") -> str:
        # An environment file with Windows line endings leaves a carriage return in each value.
        return options.text(flag) or os.environ.get(variable, "").rstrip("\r") or default

    skip = os.environ.get("NOMAD_SKIP_VERIFY", "").strip().lower() in ("1", "t", "true")
    # `$(cat FILE)` keeps the byte order mark. A UTF-16 mark arrives as two undecodable bytes.
    token = choose("token", "NOMAD_TOKEN")
    token = token.removeprefix("\ufeff").removeprefix("\udcff\udcfe").strip()
    if not (token.isascii() and token.isprintable()):
        raise CliError("The token contains invalid characters. Check NOMAD_TOKEN or -token.")
    return Settings(
        address=choose("address", "NOMAD_ADDR", DEFAULT_ADDRESS).rstrip("/"),
        region=choose("region", "NOMAD_REGION"),
        namespace=choose("namespace", "NOMAD_NAMESPACE"),
        token=token,
        ca_cert=choose("ca-cert", "NOMAD_CACERT"),
        ca_path=choose("ca-path", "NOMAD_CAPATH"),
        client_cert=choose("client-cert", "NOMAD_CLIENT_CERT"),
        client_key=choose("client-key", "NOMAD_CLIENT_KEY"),
        server_name=choose("tls-server-name", "NOMAD_TLS_SERVER_NAME"),
        skip_verify=skip or options.on("tls-skip-verify"),
    )
