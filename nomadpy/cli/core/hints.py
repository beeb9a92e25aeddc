"""Builds suggested commands that target the same cluster, region, and namespace when pasted into a shell."""

import re
import shlex

from nomadpy.cli.core.flags import Options

_LOCAL_COMMANDS = r"(agent|cluster (init|join)|completion|context|doctor|node cleanup|operator snapshot (keygen|state)|tls)( |$)"
"""Suggested commands that act on this host instead of a cluster."""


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
    # An operator has a context of their own.
    flags = [] if "ask an operator to run" in message else target_flags(options)
    for suggestion in re.findall(r"(?:`|: )nomadpy ([^`\n]+)", message) if flags else ():
        is_targeted = any(word.partition("=")[0] in flags[::2] for word in suggestion.split())
        if not is_targeted and not re.match(_LOCAL_COMMANDS, suggestion):
            return f"\nAdd {shlex.join(flags)} to the suggested command."
    return ""
