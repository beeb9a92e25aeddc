"""Builds suggested commands that target the same cluster, region, and namespace when pasted into a shell."""

from __future__ import annotations

import os
import shlex
from collections.abc import Iterable

from nomadpy.api_client.client import Settings
from nomadpy.api_client.errors import CliError
from nomadpy.cli.core.connection import settings_from
from nomadpy.cli.core.flags import Options

DEFAULT_NAMESPACE = "default"
DEFAULT_REGION = "global"


def proposed(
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
        return settings_from(Options({}))
    except CliError:
        return Settings(address="")


def _normalize_address(address: str) -> str:
    """Normalize an address for comparison. The http:// prefix is optional."""
    return address.removeprefix("http://").rstrip("/")
