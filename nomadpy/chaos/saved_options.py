"""Read the options of `chaos` that a project keeps next to its Compose file."""

import os
import re
from collections.abc import Mapping

from nomadpy.api_client.errors import CliError
from nomadpy.hcl.text_files import read_text
from nomadpy.importers.source import Field
from nomadpy.runtime.errors import NomadError
from nomadpy.stacks.building.sources import Sources

FILE_NAME = "nomadpy-chaos.yaml"
SELECTION = frozenset(("explore", "fault", "replay", "schedule", "seed", "time-limit"))
"""These choose the faults together, so one of them on the command line replaces them all."""
_LISTS = (
    "abort-if", "allow-outside", "cookie", "expect-body", "fault", "header", "probe", "probe-command", "replay",
    "require",
)  # fmt: skip
_TEXTS = (
    "expect", "invariant", "rate", "recovery-timeout", "schedule", "settle", "setup", "time-limit", "timeout", "traffic",
    "verify", "verify-timeout", "write",
)  # fmt: skip
_SWITCHES = ("explore", "preview", "with-kills")


def read_saved_options(path: str, given: Mapping[str, object]) -> dict[str, object]:
    """Return the file's values for the flags that were not `given`. Raises CliError."""
    try:
        inputs = Sources(paths=[path]).inputs()
        root, *others = inputs.parse(path)
        if others:
            raise CliError(f"{path} must have a single YAML document")
        saved = {name: _value(name, field) for name, field in root.entries().items()}
        if "replay" in saved:
            _check_replays(root["replay"], read_text(inputs.load(path)).split("\n"))
    except NomadError as error:
        raise CliError(error.message) from error
    replaced = set(given) if SELECTION.isdisjoint(given) else {*given, *SELECTION}
    return {name: value for name, value in saved.items() if name not in replaced}


def _value(name: str, field: Field) -> object:
    if name in ("header", "cookie"):
        return [_with_environment(item) for item in field.each()]
    if name in _LISTS:
        return [_text(item) for item in field.each()]
    if name in _TEXTS:
        return _text(field)
    if name in _SWITCHES:
        field.required()
        return field.flag()
    if name == "seed":
        return field.integer()
    known = ", ".join(sorted((*_LISTS, *_TEXTS, *_SWITCHES, "seed")))
    raise field.error(f"is not an option of this file. The options are: {known}")


def _check_replays(replays: Field, lines: list[str]) -> None:
    """Without quotes, the number in `COMMIT #2` is a comment, and the replay would fail the first such call instead."""
    for replay in replays.each():
        line = "".join(lines[replay.line - 1 : replay.line])
        if re.match(r"\s+#[0-9]+(\s|$)", line.partition(replay.text())[2]):
            raise replay.error("contains #, so it must be in quotes")


def _text(field: Field) -> str:
    if isinstance(field.value, dict):
        raise field.error("contains a colon, so it must be in quotes")
    return field.required()


def _with_environment(field: Field) -> str:
    """Expand ${NAME}, so that credentials stay out of the repository."""

    def lookup(match: re.Match[str]) -> str:
        if match[1] not in os.environ:
            raise field.error(f"needs the environment variable {match[1]}")
        return os.environ[match[1]]

    return re.sub(r"\$\{(\w+)\}", lookup, _text(field))
