"""Rewrite error text for people: no Python error numbers, and no nested lists of errors."""

import os
import re

_ERRNO = re.compile(r"\[Errno (-?\d{1,5})\] (Connect call failed)?")
_LIST_HEADING = re.compile(r"(\d{1,9}) errors? occurred:$")
_ITEM = "\t* "


def without_errno(error: object) -> str:
    """Return an error's text without `[Errno N]`."""
    # asyncio's text for a failed connection has the cause only in the number.
    return _ERRNO.sub(lambda match: os.strerror(int(match[1])) if match[2] else "", str(error))


def flatten_errors(text: str, *, keep_bullets: bool = False) -> str:
    """Replace the API's nested `N errors occurred:` lists with one line per error, prefixed with its headings.

    A single error stays on the line that introduces it, unless `keep_bullets` is set.
    """
    lines: list[str] = []
    open_lists: list[tuple[str, int]] = []  # The prefix of a list's items, and how many remain.
    is_after_item = False
    for line in text.split("\n"):
        if is_after_item and not line:
            continue
        is_after_item = bool(open_lists) and line.startswith(_ITEM)
        full_line = line
        if is_after_item:
            prefix, remaining = open_lists.pop()
            if remaining > 1:
                open_lists.append((prefix, remaining - 1))
            full_line = prefix + line.removeprefix(_ITEM)
        heading = _LIST_HEADING.search(full_line)
        if heading is None:
            lines.append(full_line)
            continue
        prefix, count = full_line[: heading.start()], int(heading[1])
        if not prefix.startswith("* ") and (count > 1 or keep_bullets):
            lines += [prefix.rstrip()] if prefix else []
            prefix = "* "
        open_lists.append((prefix, count))
    # A truncated message may end with a heading.
    return "\n".join([*lines, full_line] if heading else lines)
