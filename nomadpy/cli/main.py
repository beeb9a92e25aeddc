"""Run the command that a line names; only its module is imported.

A command imports neither aiohttp nor any other part of the daemon: its start must cost little.
"""

from __future__ import annotations

import importlib
import os
import sys
from collections.abc import Sequence

from nomadpy.cli.errors import CliError
from nomadpy.cli.not_offered import reason
from nomadpy.cli.output import say, warn
from nomadpy.cli.overview import overview
from nomadpy.cli.registry import ALIASES, COMMANDS, find


def main(argv: Sequence[str] | None = None) -> int:
    """Run one command and return its exit code. Never raises but for a signal, never prints a traceback."""
    line = list(sys.argv[1:] if argv is None else argv)
    try:
        status = _dispatch(line)
        sys.stdout.flush()
        return status
    except CliError as error:
        warn(str(error))
        return error.status
    except KeyboardInterrupt:
        warn("interrupted")
        return 130
    except BrokenPipeError:
        # Who read our output has gone (`| head`); a second failure at exit must stay silent.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 0
    except Exception as error:  # the process ends here, and a traceback is no answer to a user
        if os.environ.get("NOMADPY_DEBUG"):
            raise
        warn(_told(error))
        return 1


def _told(error: Exception) -> str:
    """What nobody has caught: trouble with a file that somebody named or with its disk, or a fault of ours."""
    if isinstance(error, OSError) and error.filename is not None:
        return f"{error.filename}: {error.strerror}. Check the path, its permissions and the space on the disk."
    return (
        f"Internal error: {type(error).__name__}: {error}\n"
        "This is a fault of nomadpy. Set NOMADPY_DEBUG=1 to see where, and report it."
    )


def _dispatch(line: list[str]) -> int:
    if line and line[0] in ("-v", "-version", "--version"):
        line = ["version"]
    if line[:1] == ["__complete"]:
        from nomadpy.cli import complete

        return complete.main(line[1:])
    if line in (["-autocomplete-install"], ["-autocomplete-uninstall"]):
        from nomadpy.cli import completion

        return completion.install() if line[0].endswith("-install") else completion.uninstall()
    if line and line[0] == "help":
        # `help job run` is `job run -help`, and `help job` the list of its commands.
        line = [*line[1:], "-help"]
    if line and line[0].startswith("-"):
        line = _command_first(line)
    name, rest = find(line)
    if name:
        entry = COMMANDS[name]
        command = getattr(importlib.import_module(f"nomadpy.cli.{entry.module}"), entry.attribute)
        status: int = command.run(rest)
        return status
    words = [w for w in line if not w.startswith("-")]
    if words and line[0].startswith("-"):
        raise CliError(
            f"The flag {line[0]} cannot stand before a command. Put it behind: nomadpy {' '.join(words)} {line[0]}"
        )
    if why := reason(words):
        raise CliError(f"`nomadpy {' '.join(words[:2])}` is not part of this version. {why}")
    group = " ".join(_longest_group(words))
    text = overview(group)
    if len(words) == len(group.split()):
        say(text)
        return 0 if line else 127
    unknown = words[len(group.split())]
    raise CliError(
        f"There is no command `{unknown}`{_guess(unknown, group)}.\n\n{text}", status=127
    )


def _command_first(line: list[str]) -> list[str]:
    """`-address X job status` as `job status -address X`: where the agent is may stand before the command."""
    from nomadpy.cli.command import GENERAL

    takes_value = {flag.name: flag.kind != "switch" for flag in GENERAL}
    place = 0
    while place < len(line) and line[place].startswith("-"):
        name, equals, _ = line[place].lstrip("-").partition("=")
        if name not in takes_value:
            return line
        place += 2 if takes_value[name] and not equals else 1
    name, rest = find(line[place:])
    return [*name.split(), *line[:place], *rest] if name else line


def _longest_group(words: list[str]) -> list[str]:
    for length in range(len(words), 0, -1):
        if any(name.startswith(" ".join(words[:length]) + " ") for name in COMMANDS):
            return words[:length]
    return []


def _guess(word: str, group: str) -> str:
    import difflib

    place = len(group.split())
    names = [*COMMANDS, *ALIASES]
    known = {n.split()[place] for n in names if n.startswith(group) and len(n.split()) > place}
    close = difflib.get_close_matches(word, known, n=1)
    return f" (did you mean `{' '.join(filter(None, (group, close[0])))}`?)" if close else ""
