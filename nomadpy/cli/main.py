"""The CLI entry point, which imports and runs only the requested command.

To keep startup fast, commands do not import aiohttp or any other part of the daemon.
"""

import atexit
import gc
import os
import sys
from collections.abc import Sequence

from nomadpy.api_client.errors import CliError
from nomadpy.cli.core.command_list import introduction, overview
from nomadpy.cli.core.output import say, warn
from nomadpy.cli.core.unsupported import REASONS, reason
from nomadpy.cli.registry import COMMANDS, find

_PROJECT_WORDS = ("logs", "exec", "run", "stop")


def main(argv: Sequence[str] | None = None) -> int:
    """Run one command and return its exit code. Raises only for a signal, and never prints a traceback."""
    line = list(sys.argv[1:] if argv is None else argv)
    if argv is None:
        # Scanning the imported modules for cycles, at startup and at exit, takes a sixth of a short command's time.
        gc.set_threshold(50_000)
        atexit.register(gc.freeze)
    try:
        status = _dispatch(line)
        sys.stdout.flush()
        return status
    except CliError as error:
        warn(str(error))
        return error.status
    except KeyboardInterrupt as interrupt:
        warn("\n".join(["interrupted", *getattr(interrupt, "__notes__", ())]))
        return 130
    except BrokenPipeError:
        # The reader closed the pipe (`| head`). Suppress a second error when stdout is flushed at exit.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 0
    except Exception as error:  # last resort: print a message instead of a traceback
        if os.environ.get("NOMADPY_DEBUG"):
            raise
        warn(_describe(error))
        return 1


def _describe(error: Exception) -> str:
    """Describe an uncaught exception, which is either a file system error or a bug."""
    if isinstance(error, OSError) and error.filename is not None:
        return f"{error.filename}: {error.strerror}. Check the path, its permissions, and the available disk space."
    return (
        f"Internal error: {type(error).__name__}: {error}\n"
        "This is a bug in nomadpy. Rerun with NOMADPY_DEBUG=1 to get a traceback, and include it in a "
        "bug report."
    )


def _dispatch(line: list[str]) -> int:
    if line and line[0] in ("-v", "-version", "--version"):
        line = ["version"]
    if line[:1] == ["__complete"]:
        from nomadpy.cli.core import tab_completion

        return tab_completion.main(line[1:])
    if line in (["-autocomplete-install"], ["-autocomplete-uninstall"]):
        from nomadpy.cli.commands import completion

        return completion.install() if line[0].endswith("-install") else completion.uninstall()
    if line and line[0] == "help":
        # `help job run` means `job run -help`, and `help job` lists the subcommands.
        line = [*line[1:], "-help"]
    if line and line[0].startswith("-"):
        line = _command_first(line)
    name, rest = find(line)
    if name:
        entry = COMMANDS[name]
        command = entry.load()
        if (word := line[0]) in _PROJECT_WORDS and _in_compose_project():
            from nomadpy.cli.commands.project import choose

            command = choose(word, rest, command)
        status: int = command.run(rest)
        return status
    words = [w for w in line if not w.startswith("-")]
    if words and line[0].startswith("-"):
        raise CliError(
            f"The {line[0]} flag must come after the command: nomadpy {' '.join(words)} {line[0]}"
        )
    if explanation := reason(words):
        length = 3 if " ".join(words[:3]) in REASONS else 2
        raise CliError(f"`nomadpy {' '.join(words[:length])}` is not supported. {explanation}")
    group = " ".join(_longest_group(words))
    if len(words) == len(group.split()):
        say(overview(group) if line else introduction())
        return 0 if line else 127
    from nomadpy.cli.core.unknown_command import unknown_command

    raise CliError(unknown_command(group, words[len(group.split())]), status=127)


def _in_compose_project() -> bool:
    from nomadpy.local.application import COMPOSE_FILES

    return bool(os.environ.get("COMPOSE_FILE")) or any(map(os.path.exists, COMPOSE_FILES))


def _command_first(line: list[str]) -> list[str]:
    """Move leading general flags after the command, so that `-address X job status` works."""
    from nomadpy.cli.core.command import GENERAL

    takes_value = {flag.name: flag.kind != "switch" for flag in GENERAL}
    position = 0
    while position < len(line) and line[position].startswith("-"):
        name, equals, _ = line[position].lstrip("-").partition("=")
        if name not in takes_value:
            return line
        position += 2 if takes_value[name] and not equals else 1
    name, rest = find(line[position:])
    return [*line[position : len(line) - len(rest)], *line[:position], *rest] if name else line


def _longest_group(words: list[str]) -> list[str]:
    for length in range(len(words), 0, -1):
        if any(name.startswith(" ".join(words[:length]) + " ") for name in COMMANDS):
            return words[:length]
    return []
