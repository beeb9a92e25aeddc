"""Find values that are valid but almost certainly not what was meant."""

import re
import shlex
from collections.abc import Iterator

from nomadpy.jobspec.findings.blocks import MAX_QUOTED, Block, Fields, quoted

_MILLISECOND_NS = 1_000_000
_DURATIONS = {
    "Delay": "delay",
    "Grace": "grace",
    "HealthyDeadline": "healthy_deadline",
    "Interval": "interval",
    "LostAfter": "lost_after",
    "MaxDelay": "max_delay",
    "MinHealthyTime": "min_healthy_time",
    "ProgressDeadline": "progress_deadline",
    "ShutdownDelay": "shutdown_delay",
    "Splay": "splay",
    "Stagger": "stagger",
    "StopOnClientAfter": "stop_on_client_after",
    "Timeout": "timeout",
}
_WITH_DURATIONS = frozenset(
    ("CheckRestart", "Checks", "Disconnect", "Migrate", "ReschedulePolicy", "RestartPolicy", "Update")
)  # fmt: skip


def durations(fields: Fields) -> Iterator[str]:
    """Report durations that lack a unit."""
    for wire, value in fields.items():
        if wire in _DURATIONS and isinstance(value, int) and 0 < value < _MILLISECOND_NS:
            name = _DURATIONS[wire]
            yield f'{name} = {value} is in nanoseconds; for seconds, write {name} = "{value}s"'
        elif wire in _WITH_DURATIONS and value:
            for inner in value if isinstance(value, list) else [value]:
                yield from durations(inner or {})


def command(task: Block, config: Fields) -> Iterator[str]:
    """Report a `command` that includes its arguments."""
    line = config["command"]
    if not isinstance(line, str) or " " not in line or config.get("entrypoint"):
        return
    if task.text("Driver") not in ("docker", "exec", "podman", "raw_exec"):
        return
    literal = re.sub(r"\$\{[^}]*\}?", "x", line[: MAX_QUOTED + 1]).strip()
    is_path_with_spaces = re.fullmatch(r"\S*/\S*( \w+)+/\S+", literal) and config.get("args")
    if " " not in literal or is_path_with_spaces:
        return
    fix = "move its arguments to args"
    if len(line) <= MAX_QUOTED and not config.get("args"):
        program, *args = _words(line, needs_shell=bool(re.search(r"[|&;<>*$`\n]|^\w+=", literal)))
        fix = f"write command = {quoted(program)} and args = [{', '.join(map(quoted, args))}]"
    yield f"config: command {quoted(line)} is not split into words; unless that is intended, {fix}"


def _words(line: str, *, needs_shell: bool) -> list[str]:
    try:
        return ["/bin/sh", "-c", line] if needs_shell else shlex.split(line)
    except ValueError:
        return line.split()
