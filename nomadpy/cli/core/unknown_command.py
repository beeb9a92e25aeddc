"""Suggests a command for a typo, or for a word that other tools use."""

import difflib

from nomadpy.cli.registry import ALIASES, COMMANDS

_EQUIVALENTS = {
    "job status": ("ls", "list", "get", "jobs"),
    "job run": ("deploy", "apply", "submit"),
    "job stop": ("rm", "delete", "kill", "destroy"),
    "job allocs": ("allocs", "alloc list", "alloc ls", "job ps"),
    "alloc exec": ("job exec", "ssh", "shell"),
    "status": ("describe",),
    "node status": ("nodes",),
    "server members": ("servers", "members"),
    "cluster add": ("node add", "node join", "server add"),
    "cluster remove": ("node delete", "node remove", "node rm", "server remove"),
    "node eligibility": ("node cordon", "node uncordon"),
    "var": ("secret", "secrets"),
    "acl token": ("token", "tokens"),
    "up": ("compose", "build", "pull"),
}
_SYNONYMS = {
    "list ls ps status": ("list", "ls", "status", "members"),
    "show get describe info inspect read": ("info", "get", "status", "inspect"),
    # `var put` would delete the variable's other items.
    "create add new apply deploy submit update edit write": ("set", "deploy", "run", "apply", "create", "add", "put"),
    "delete remove rm del destroy kill purge": ("delete", "rm", "stop", "remove", "purge"),
    "undo": ("rollback",),
}  # fmt: skip
"""For the words that people try, the subcommands to suggest in order of preference."""


def unknown_command(group: str, word: str) -> str:
    """Return the error for a word that is not a command in a group, or at the top level for ""."""
    prefix = f"{group} " if group else ""
    lines = [f"Unknown command `{prefix}{word}`."]
    if name := _closest(prefix, word.lower()):
        lines[0] += f" Did you mean `nomadpy {name}`?"
        if entry := COMMANDS.get(ALIASES.get(name, name)):
            lines.append(f"  {entry.summary}: nomadpy {entry.load().usage}")
    return "\n".join([*lines, f"To list the commands, run: nomadpy {prefix}-help"])


def _closest(prefix: str, word: str) -> str:
    for name, attempts in _EQUIVALENTS.items():
        if prefix + word in attempts:
            return name
    known = {
        name.removeprefix(prefix).split()[0]
        for name in (*COMMANDS, *ALIASES)
        if name.startswith(prefix)
    }
    if not prefix and f"job {word}" in COMMANDS:
        return f"job {word}"
    synonyms = next((names for words, names in _SYNONYMS.items() if word in words.split()), ())
    matches = [name for name in synonyms if name in known]
    matches += difflib.get_close_matches(word, known, n=1)
    return prefix + matches[0] if matches else ""
