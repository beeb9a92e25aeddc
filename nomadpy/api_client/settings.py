"""Choose a cluster from flags, the environment and contexts, and suggest commands that reach the same one."""

import os
import shlex
from collections.abc import Iterable, Mapping
from typing import Any

from nomadpy.api_client.client import Settings
from nomadpy.api_client.errors import CliError, UsageError

DEFAULT_NAMESPACE = "default"
DEFAULT_REGION = "global"


def resolve_settings(flags: Mapping[str, Any]) -> Settings:
    """Read settings from flags, then the environment, then the default context. Raises CliError.

    One cluster's token must not reach another. An explicit address therefore ignores the default context, and -context
    ignores the environment.
    """
    environ = {} if flags.get("context") else os.environ

    def choose(flag: str, variable: str, default: str = "") -> str:
        # An environment file with Windows line endings leaves a carriage return in each value.
        return flags.get(flag) or environ.get(variable, "").rstrip("\r") or default

    address = choose("address", "NOMAD_ADDR")
    if flags.get("context") == "":
        raise UsageError("-context requires a name")
    if address and flags.get("context"):
        raise UsageError("-address and -context are mutually exclusive")
    base = Settings(address) if address else _context_settings(flags.get("context", ""))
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
        skip_verify=skip or bool(flags.get("tls-skip-verify")),
    )


def _context_settings(name: str) -> Settings:
    from nomadpy.api_client.contexts import current_name, get_context

    name = name or current_name()
    return get_context(name).settings() if name else Settings()


def format_command(
    settings: Settings,
    command: str,
    words: Iterable[str] = (),
    *,
    namespace: str | None = None,
    usual: str = "",
) -> str:
    """Return `nomadpy COMMAND WORDS...`, shell-quoted, with -context, -address, -namespace, and -region added as needed.

    `namespace` is the target object's namespace and defaults to the user's. `usual` is the namespace the command would
    use without the flag, such as the one in a job file.
    """
    flags: list[str] = []
    default, context_namespace = _default_settings(), ""
    if settings.context:
        from nomadpy.api_client.contexts import list_contexts

        namespaces = {context.name: context.namespace for context in list_contexts()}
        context_namespace = namespaces.get(settings.context, "")
        if settings.context != default.context:
            flags += ["-context", settings.context]
    elif default.context or _normalize_address(settings.address) != _normalize_address(
        default.address
    ):
        flags += ["-address", settings.address]
    requested = settings.namespace if namespace is None else namespace
    others = {requested, usual, context_namespace, os.environ.get("NOMAD_NAMESPACE", "")} - {
        "",
        DEFAULT_NAMESPACE,
    }
    if requested and others:
        flags += ["-namespace", requested]
    if settings.region not in ("", DEFAULT_REGION):
        flags += ["-region", settings.region]
    return " ".join(filter(None, ("nomadpy", command, shlex.join([*flags, *words]))))


def _default_settings() -> Settings:
    """Return what a command without flags would use."""
    try:
        return resolve_settings({})
    except CliError:
        return Settings(address="")


def _normalize_address(address: str) -> str:
    """Normalize an address for comparison. The http:// prefix is optional."""
    return address.removeprefix("http://").rstrip("/")
