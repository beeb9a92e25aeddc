"""Builds suggested commands that target the same cluster, region, and namespace when pasted into a shell."""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Iterable

from nomadpy.api_client.client import Settings
from nomadpy.api_client.errors import CliError
from nomadpy.cli.core.connection import settings_from
from nomadpy.cli.core.flags import Options

DEFAULT_NAMESPACE = "default"
DEFAULT_REGION = "global"
_LOCAL_COMMANDS = r"(agent|cluster (init|join)|completion|context|doctor|node cleanup|operator snapshot (keygen|state)|tls)( |$)"
"""Suggested commands that act on this host instead of a cluster."""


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


def target_flags(options: Options) -> list[str]:
    """Return the flags with which the user selected a cluster, region or namespace."""
    names = ("context", "address", "region", "namespace")
    return [
        word
        for name in names
        if options.text(name) not in ("", "*")
        for word in (f"-{name}", options.text(name))
    ]


def target_reminder(message: str, options: Options) -> str:
    """Return a line to append if a message suggests a command that would go to another cluster or namespace.

    Servers cannot know the user's flags, so their suggestions never have them.
    """
    flags = target_flags(options)
    for suggestion in re.findall(r"(?:`|: )nomadpy ([^`\n]+)", message) if flags else ():
        is_targeted = any(word.partition("=")[0] in flags[::2] for word in suggestion.split())
        if not is_targeted and not re.match(_LOCAL_COMMANDS, suggestion):
            return f"\nAdd {shlex.join(flags)} to the suggested command."
    return ""


def _default_settings() -> Settings:
    """Return what a command without flags would use."""
    try:
        return settings_from(Options({}))
    except CliError:
        return Settings(address="")


def _normalize_address(address: str) -> str:
    """Normalize an address for comparison. The http:// prefix is optional."""
    return address.removeprefix("http://").rstrip("/")
