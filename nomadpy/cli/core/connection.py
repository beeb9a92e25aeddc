"""Read the agent's address and the caller's credentials from flags, the environment and named contexts."""

from __future__ import annotations

import os

from nomadpy.api_client.client import Settings
from nomadpy.api_client.errors import CliError
from nomadpy.cli.core.flags import Options, UsageError


def settings_from(options: Options) -> Settings:
    """Read settings from flags, then the environment, then the default context. Raises CliError.

    One cluster's token must not reach another. An explicit address therefore ignores the default context, and -context
    ignores the environment.
    """
    environ = {} if options.text("context") else os.environ

    def choose(flag: str, variable: str, default: str = "") -> str:
        # An environment file with Windows line endings leaves a carriage return in each value.
        return options.text(flag) or environ.get(variable, "").rstrip("\r") or default

    address = choose("address", "NOMAD_ADDR")
    if options.given.get("context") == "":
        raise UsageError("-context requires a name")
    if address and options.text("context"):
        raise UsageError("-address and -context are mutually exclusive")
    base = Settings(address) if address else _context_settings(options.text("context"))
    skip = environ.get("NOMAD_SKIP_VERIFY", "").strip().lower() in ("1", "t", "true")
    # `$(cat FILE)` keeps the byte order mark. A UTF-16 mark arrives as two undecodable bytes.
    token = choose("token", "NOMAD_TOKEN", base.token)
    token = token.removeprefix("\ufeff").removeprefix("\udcff\udcfe").strip()
    if not (token.isascii() and token.isprintable()):
        raise CliError("The token contains invalid characters. Check NOMAD_TOKEN or -token.")
    return base._replace(
        address=base.address.rstrip("/"),
        region=choose("region", "NOMAD_REGION", base.region),
        namespace=choose("namespace", "NOMAD_NAMESPACE", base.namespace),
        token=token,
        ca_cert=choose("ca-cert", "NOMAD_CACERT"),
        ca_path=choose("ca-path", "NOMAD_CAPATH"),
        client_cert=choose("client-cert", "NOMAD_CLIENT_CERT", base.client_cert),
        client_key=choose("client-key", "NOMAD_CLIENT_KEY", base.client_key),
        server_name=choose("tls-server-name", "NOMAD_TLS_SERVER_NAME", base.server_name),
        skip_verify=skip or options.on("tls-skip-verify"),
    )


def _context_settings(name: str) -> Settings:
    from nomadpy.api_client.contexts import current_name, get_context

    name = name or current_name()
    return get_context(name).settings() if name else Settings()
