"""Read the files of cases in this directory.

A line is `NAME :: TEXT`. In the text, `; ` and the spaces inside braces stand for line breaks, and `(| a | b |)` makes one case
per alternative, named `NAME/a` and `NAME/b`. A line that starts with spaces continues the one before it.
"""

import re
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

_ALTERNATIVES = re.compile(r"\(\| (.*?) \|\)")


def lines(file: str) -> list[str]:
    """Return the lines of a file, without comments and with continuation lines joined."""
    text = re.sub(r"\n +", " ", (Path(__file__).parent / file).read_text(encoding="utf-8"))
    return [line for line in text.splitlines() if line and not line.startswith("#")]


def cases(file: str) -> dict[str, str]:
    """Return the text of each case by its name."""
    expanded = [case for line in lines(file) for case in _expanded(*line.split(" :: ", 1))]
    if len(dict(expanded)) < len(expanded):
        raise ValueError(f"two cases in {file} have the same name")
    return dict(expanded)


def multiline(text: str) -> str:
    return text.replace("{ ", "{\n").replace(" }", "\n}").replace("; ", "\n") + "\n"


def in_parallel(observe: Callable[[str, str], Any], cases: dict[str, str]) -> dict[str, Any]:
    """Return `observe(name, text)` of each case by its name."""
    with ThreadPoolExecutor(4) as pool:
        return dict(zip(cases, pool.map(observe, cases, cases.values()), strict=True))


def _expanded(name: str, text: str) -> Iterator[tuple[str, str]]:
    match = _ALTERNATIVES.search(text)
    if match is None:
        yield name, text
        return
    for alternative in match[1].split(" | "):
        yield from _expanded(
            f"{name}/{alternative}", text[: match.start()] + alternative + text[match.end() :]
        )
