"""List what users and other nodes rely on by name: commands, flags, routes, rpc methods, settings and the drivers' interface.

Run as a script, it adds the names of the importable `nomadpy` to promised.txt. Do so at each release.
"""

import inspect
import re
import typing
from collections.abc import Iterator
from pathlib import Path

import msgspec

from nomadpy.agent.drivers import base
from nomadpy.agent.drivers.plugin import TaskDriver
from nomadpy.api import ui
from nomadpy.api.app import _MODULES
from nomadpy.cli.registry import ALIASES, COMMANDS
from nomadpy.config.model import Settings
from nomadpy.rpc.methods import METHODS

PUBLIC_NAMES_FILE = Path(__file__).parent / "promised.txt"
DRIVER_TYPES = "DriverFingerprint ExecOutput ExitResult Started TaskConfig TaskHandle TaskNotFoundError".split()

Names = dict[str, set[str]]
"""Each name with its parts, such as a command with its flags."""
Rows = Iterator[tuple[str, set[str]]]


def _commands() -> Rows:
    for name, entry in COMMANDS.items():
        command = entry.load()
        yield (
            f"command {name}",
            {f"-{flag.name}" + "=" * (flag.kind != "switch") for flag in command.all_flags},
        )
    for alias, name in ALIASES.items():
        yield f"alias {alias}", set(name.split())


def _routes() -> Rows:
    for module in (*_MODULES, ui):
        for route in module.ROUTES:
            # A catch-all route rejects or forwards requests, so only its path is guaranteed.
            yield (
                "route " + re.sub(r"\{.*?\}", "{}", route.path),
                set(route.methods.split()) - {"*"},
            )
        if module.__name__.endswith(".jobs"):
            # Job IDs can contain slashes, so these are not in the router.
            yield from ((f"route /v1/job/{{}}/{end}", {"GET"}) for end in module._READS)
            yield from (
                (f"route /v1/job/{{}}/{end}", set(methods))
                for end, methods in module._WRITES.items()
            )


def _methods() -> Rows:
    for name, method in METHODS.items():
        yield f"rpc {name}", set(getattr(method.request, "__struct_encode_fields__", ()))


def _settings(block: type[msgspec.Struct], path: str) -> Rows:
    yield path, set(block.__struct_encode_fields__)
    for field in msgspec.structs.fields(block):
        for kind in (field.type, *typing.get_args(field.type)):
            if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
                yield from _settings(kind, f"{path} {field.encode_name}")


def _drivers() -> Rows:
    for name in DRIVER_TYPES:
        yield f"python {name}", set(getattr(getattr(base, name), "__struct_fields__", ()))
    for name, function in inspect.getmembers(TaskDriver, inspect.isfunction):
        yield f"python TaskDriver.{name}", set(inspect.signature(function).parameters)


def present() -> Names:
    """Return the names in the current code."""
    names: Names = {}
    for symbol, parts in (
        *_commands(),
        *_routes(),
        *_methods(),
        *_settings(Settings, "settings"),
        *_drivers(),
    ):
        names.setdefault(symbol, set()).update(parts)
    return names


def promised() -> Names:
    """The names of all releases."""
    rows = (line.partition(":") for line in PUBLIC_NAMES_FILE.read_text("utf-8").splitlines())
    return {symbol: set(parts.split()) for symbol, _, parts in rows}


def record() -> None:
    """Add the current names to promised.txt."""
    names = promised()
    for symbol, parts in present().items():
        names.setdefault(symbol, set()).update(parts)
    lines = (" ".join([f"{symbol}:", *sorted(names[symbol])]) for symbol in sorted(names))
    PUBLIC_NAMES_FILE.write_text("\n".join(lines) + "\n", "utf-8")


if __name__ == "__main__":
    record()
