"""Compare counts with the limits in budgets.toml."""

import math
import re
import tomllib
from collections.abc import Mapping
from pathlib import Path

FILE = Path(__file__).with_name("budgets.toml")
HEADROOM_PERCENT = 4
# The depth of a trie depends on the hashes of random IDs.
_NOT_COUNTED = re.compile(r"(comp|genexpr)>$|engine/hash_trie\.py:")


def own_calls(functions: Mapping[str, float]) -> float:
    """Return the calls of nomadpy's own functions, apart from those of generator expressions and the trie."""
    return sum(
        calls
        for name, calls in functions.items()
        if name.startswith("nomadpy/") and not _NOT_COUNTED.search(name)
    )


def check(counts: Mapping[str, float]) -> list[str]:
    """Print each count, such as "calls.job_read", next to its budget. Return an error for each violation."""
    budgets = tomllib.loads(FILE.read_text())
    errors = []
    print("| budget | count | limit |\n|---|---|---|")
    for name, count in counts.items():
        section, key = name.split(".")
        limit = budgets[section].get(key, 0)
        print(f"| {name} | {count:,.0f} | {limit:,} |")
        if not count:
            errors.append(f"{name}: nothing was counted, so the measurement is broken.")
        elif count > limit:
            raised = max(math.ceil(count), int(count * (1 + HEADROOM_PERCENT / 100)))
            errors.append(
                f"{name} is {count:,.1f}, over its budget of {limit:,}. If that is intended, set "
                f"`{key} = {raised}` in bench/{FILE.name}, in a commit that says why."
            )
    return errors
