"""The reference pages that are written from the code: every command with its flags, every setting of the agent."""

from __future__ import annotations

import re
import typing
from collections.abc import Iterator
from importlib import import_module
from typing import Any

import msgspec
from doc_blocks import ROOT

from nomadpy.cli.command import GENERAL, JSON, TEMPLATE, Command
from nomadpy.cli.flags import Flag
from nomadpy.cli.registry import ALIASES, COMMANDS
from nomadpy.config.model import Settings
from nomadpy.config.unused import REASONS
from nomadpy.models.base import Duration

_UNITS = (("h", 3600), ("m", 60), ("s", 1))

COMMANDS_HEAD = """\
# All commands

Every command with its flags, written from the code by `./run apidocs`. What all commands share, such as output and exit
codes: [the command line](commands.md). `nomadpy COMMAND -help` shows the same in a terminal.

Flags with a value are written `-flag=value` or `-flag value`. Commands that ask an agent also take the
[general flags](#general-flags).
"""

SETTINGS_HEAD = """\
# All settings

Every setting of the agent with its default, written from the code by `./run apidocs`. What the common ones mean, with
examples: [configuration](configuration.md).

`server.enabled` is `enabled` in the block `server`. A setting with a reason in the last column is accepted, so that files
written for Nomad work, and has no effect. NAME is any name.
"""


def command_reference() -> str:
    """docs/reference/command-reference.md."""
    short: dict[str, list[str]] = {}
    for alias, name in ALIASES.items():
        short.setdefault(name, []).append(alias)
    parts = [COMMANDS_HEAD]
    for name in sorted(COMMANDS):
        entry = COMMANDS[name]
        command = getattr(import_module(f"nomadpy.cli.{entry.module}"), entry.attribute)
        parts.append(_command(name, command, short.get(name, [])))
    parts.append(f"## General flags\n\n{_flags(GENERAL)}")
    return "\n".join(parts)


def _command(name: str, command: Command, aliases: list[str]) -> str:
    also = f" Also `{'`, `'.join(aliases)}`." if aliases else ""
    text = f"## {name}\n\n`nomadpy {command.usage}`\n\n{_prose(command.help)}{also}\n"
    if command.examples:
        text += "\n" + "".join(f"- `{example}`\n" for example in command.examples)
    flags = (*command.flags, TEMPLATE) if JSON in command.flags else command.flags
    return text + ("\n" + _flags(flags) if flags else "")


def _flags(flags: tuple[Flag, ...]) -> str:
    rows = ["| Flag | Meaning |", "|---|---|"]
    for flag in sorted(flags):
        name = f"-{flag.name}={flag.value}" if flag.value else f"-{flag.name}"
        rows.append(f"| `{_cell(name)}` | {_cell(_prose(flag.help))} |")
    return "\n".join(rows) + "\n"


def _prose(text: str) -> str:
    """Help text as Markdown: nothing in it is markup but what stands in backticks."""
    parts = re.split(r"(`[^`]*`)", " ".join(text.split()))
    return "".join(
        part if part.startswith("`") else re.sub(r"([*<\[])", r"\\\1", part) for part in parts
    )


def _cell(text: str) -> str:
    return text.replace("|", "\\|")


def settings_reference() -> str:
    """docs/reference/settings-reference.md."""
    groups: dict[str, list[str]] = {}
    for path, default in _settings(Settings, ""):
        group = path.partition(".")[0] if "." in path else ""
        groups.setdefault(group, []).append(
            f"| `{path}` | {default} | {_no_effect(path)} |".replace("|  |", "| |")
        )
    parts = [SETTINGS_HEAD]
    for group in sorted(groups):
        heading = f"## {group}" if group else "## Outside of blocks"
        table = "\n".join(["| Setting | Default | No effect, because |", "|---|---|---|"])
        parts.append(f"{heading}\n\n{table}\n" + "\n".join(groups[group]) + "\n")
    return "\n".join(parts)


def _settings(block: type[msgspec.Struct], prefix: str) -> Iterator[tuple[str, str]]:
    """Each setting of a block and the blocks in it: dotted path, default as files write it."""
    hints = typing.get_type_hints(block, include_extras=True)
    for field in msgspec.structs.fields(block):
        path, kind = f"{prefix}{field.encode_name}", hints[field.name]
        if inner := _block_in(kind):
            several = typing.get_origin(kind) in (dict, list)
            yield from _settings(inner, f"{path}.NAME." if several else f"{path}.")
        else:
            yield path, _default(field, duration=kind == Duration)


def _block_in(kind: Any) -> type[msgspec.Struct] | None:
    """The struct that a field holds, alone, in a list or by name."""
    found = [kind, *typing.get_args(kind)]
    return next((k for k in found if isinstance(k, type) and issubclass(k, msgspec.Struct)), None)


def _default(field: msgspec.structs.FieldInfo, *, duration: bool) -> str:
    value = field.default
    if value is msgspec.NODEFAULT:
        value = None if field.default_factory is msgspec.NODEFAULT else field.default_factory()
    if value is None or value in ("", [], {}):
        return ""
    if duration:
        return f'`"{_span(value)}"`'
    return f"`{msgspec.json.encode(value).decode()}`"


def _span(value_ns: int) -> str:
    seconds = value_ns / 1_000_000_000
    for unit, size in _UNITS:
        if seconds and seconds % size == 0:
            return f"{int(seconds // size)}{unit}"
    return f"{seconds:g}s"


def _no_effect(path: str) -> str:
    parts = path.split(".")
    return next(
        (REASONS[one] for n in range(len(parts), 0, -1) if (one := ".".join(parts[:n])) in REASONS),
        "",
    )


PAGES = {
    ROOT / "docs/reference/command-reference.md": command_reference,
    ROOT / "docs/reference/settings-reference.md": settings_reference,
}


if __name__ == "__main__":
    for page, text in PAGES.items():
        page.write_text(text(), encoding="utf-8")
