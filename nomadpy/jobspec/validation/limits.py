"""Job size limits. They are checked before any other processing, so rejecting a job is cheap.

docs/reference/limits.md lists them. Jobs stored by an earlier release are not rechecked.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from nomadpy.hcl.durations import go_quote
from nomadpy.runtime.regexp import total_error

MAX_GROUPS = 1_000
MAX_TASKS = 2_000
MAX_RULES = 1_000
"""The limit on constraints, affinities and spreads per job, including its groups and tasks."""
MAX_SERVICES = 1_000
"""The limit on services and checks per group, including its tasks."""
MAX_META_BYTES = 131_072
"""The longest string that Linux passes to a process: metadata becomes environment variables."""
LARGE_FROM = 50
"""The number of groups, tasks, and services at which validation takes several milliseconds."""

_RULES = ("Constraints", "Affinities", "Spreads")
_Block = Mapping[str, Any]


def size_errors(job: _Block) -> list[str]:
    """Return the limits that a job in wire case exceeds. Values of the wrong type are ignored."""
    groups = _blocks([job], "TaskGroups")
    if len(groups) > MAX_GROUPS:
        return [f"job has {len(groups)} task groups, more than the limit of {MAX_GROUPS}"]
    tasks = _blocks(groups, "Tasks")
    if len(tasks) > MAX_TASKS:
        return [f"job has {len(tasks)} tasks, more than the limit of {MAX_TASKS}"]
    blocks = [job, *groups, *tasks]
    rules = len(_blocks(blocks, *_RULES))
    if rules > MAX_RULES:
        return [
            f"job has {rules} constraints, affinities and spreads, more than the limit of {MAX_RULES}"
        ]
    for group in groups:
        services = _blocks([group, *_blocks([group], "Tasks")], "Services")
        number = len(services) + len(_blocks(services, "Checks"))
        if number > MAX_SERVICES:
            return [
                f"a group has {number} services and checks, more than the limit of {MAX_SERVICES}"
            ]
    if problem := total_error(_patterns(blocks)):
        return [problem]
    return list(_long_meta(blocks))


def is_large(job: _Block) -> bool:
    """Whether a job in wire case is slow to validate."""
    groups = _blocks([job], "TaskGroups")[:LARGE_FROM]
    blocks = groups + _blocks(groups, "Tasks")
    return len(blocks) + len(_blocks(blocks, "Services")) >= LARGE_FROM


def _blocks(holders: Iterable[_Block], *names: str) -> list[_Block]:
    """Return the blocks that all of `holders` have in these list fields."""
    return [
        item
        for holder in holders
        for name in names
        for item in holder.get(name) or ()
        if isinstance(item, dict)
    ]


def _patterns(blocks: list[_Block]) -> Iterator[str]:
    """Yield the regular expressions in constraints and affinities, including those on devices."""
    resources = [block["Resources"] for block in blocks if isinstance(block.get("Resources"), dict)]
    devices = _blocks(resources, "Devices")
    for rule in _blocks(blocks + devices, "Constraints", "Affinities"):
        if rule.get("Operand") == "regexp" and isinstance(rule.get("RTarget"), str):
            yield rule["RTarget"]


def _long_meta(blocks: Iterable[_Block]) -> Iterator[str]:
    for block in blocks:
        for key, value in (block.get("Meta") or {}).items():
            if len(key) + len(str(value)) >= MAX_META_BYTES:
                yield f"meta {go_quote(key[:40])} is longer than {MAX_META_BYTES} bytes"
