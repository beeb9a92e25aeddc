"""`./run compare --swarm`: record what Swarm's containers see, and report where ours see something else."""

import json
import sys
from pathlib import Path

from tests.compare import differences
from tests.compare.differences import Difference
from tests.compare.registry import Observations
from tests.compare.sandbox import run_module
from tests.compare.swarm.probing import STACKS

NAMES = sorted(path.stem for path in STACKS.glob("*.yml"))
RECORDING = Path(__file__).with_name("recording.json")
DELIBERATE = Path(__file__).with_name("deliberate.toml")
MANUAL = Path(__file__).parents[3] / "docs/how-to/importers.md"
_HEADING = "\n### Differences from Swarm\n"


def recording() -> dict[str, Observations]:
    return json.loads(RECORDING.read_text())


def record() -> None:
    print(f"Deploying {len(NAMES)} stacks on Docker Swarm", file=sys.stderr)
    observed = _observe({name: {} for name in NAMES}, is_swarm=True)
    lines = {
        name: ",\n".join(f"  {json.dumps(key)}: {json.dumps(seen[key])}" for key in sorted(seen))
        for name, seen in observed.items()
    }
    stacks = ",\n".join(f' "{name}": {{\n{text}\n }}' for name, text in lines.items())
    RECORDING.write_text(f"{{\n{stacks}\n}}\n")


def listed() -> list[str]:
    """Return the patterns of the deliberate differences. Raises ValueError unless they match the manual's rows."""
    section = MANUAL.read_text(encoding="utf-8").partition(_HEADING)[2]
    return differences.listed(section, DELIBERATE.read_text())


def compare(*, show_all: bool = False) -> bool:
    """Print the differences from the recording. Returns whether they are exactly those that the manual lists."""
    print(f"Deploying {len(NAMES)} stacks on nomadpy", file=sys.stderr)
    recorded = recording()
    observed = _observe(recorded, is_swarm=False)
    by_stack = {name: differences.between(name, recorded[name], observed[name]) for name in NAMES}
    found = [difference for stack in by_stack.values() for difference in stack]
    patterns = listed()
    unlisted = differences.unlisted(found, patterns)
    stale = differences.stale(by_stack, patterns, NAMES)
    for difference in found if show_all else unlisted:
        print(_describe(difference))
    for pattern in stale:
        print(f"{pattern} is listed in swarm/{DELIBERATE.name} but no longer differs")
    print(
        f"{sum(map(len, recorded.values()))} observations on Swarm: {len(found) - len(unlisted)} "
        f"deliberate differences, {len(unlisted)} unlisted, {len(stale)} stale entries"
    )
    return not (unlisted or stale)


def _describe(difference: Difference) -> str:
    return (
        f"{difference.key}\n    Swarm:   {difference.nomad!r}\n    nomadpy: {difference.nomadpy!r}"
    )


def _observe(expected: dict[str, Observations], *, is_swarm: bool) -> dict[str, Observations]:
    return run_module("tests.compare.swarm.probing", {"stacks": expected, "is_swarm": is_swarm})
