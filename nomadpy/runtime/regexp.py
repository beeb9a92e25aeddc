"""Regular expressions in Go's syntax, matched in linear time by RE2.

Nodes match constraints of stored jobs, and servers match filters of requests. With a backtracking engine, a short pattern
could keep a server busy for hours.
"""

import re
from collections.abc import Iterable, Iterator
from functools import lru_cache, partial
from typing import Any

_MAX_MEMORY = 1 << 20
"""The size limit of one compiled pattern, in bytes."""
MAX_TOTAL_SIZE = 100_000
"""The total instruction limit for a job's or filter's patterns. Compiling holds the GIL for about a microsecond each."""
MAX_TOTAL_LENGTH = 65_536
MAX_TOTAL_CLASSES = 200
"""Unicode classes. Parsing a large one takes a quarter of a millisecond, before the size is known."""
_MAX_SET_SIZE = 10_000
"""In instructions. A set needs memory for its automaton, which runs out at about twice this size."""
_INVALID_SIZE = MAX_TOTAL_SIZE // 4
"""The size charged for an invalid pattern, because rejecting it can take as long as compiling the largest."""
_TOO_LARGE = "expression too large"
_MAX_DISPLAY_CHARS = 100
_REFERENCE = re.compile(r"\$(?:\$|(\w+)|\{(\w+)\})")

# RE2 for C++ and Go's regexp differ in the names of errors only.
_GO_MESSAGES = {
    "missing ]": "missing closing ]",
    "missing )": "missing closing )",
    "trailing \\": "trailing backslash at end of expression",
    "no argument for repetition operator": "missing argument to repetition operator",
    "invalid repetition size": "invalid repeat count",
    "bad repetition operator": "invalid nested repetition operator",
    "invalid perl operator": "invalid or unsupported Perl syntax",
    "invalid named capture group": "invalid named capture",
    "pattern too large - compile failed": _TOO_LARGE,
}


class Pattern:
    """A compiled regular expression. size: its instructions; at worst each one runs for each character of a text."""

    def __init__(self, text: str) -> None:
        """Compile `text`. Raises ValueError with Go's message."""
        import re2  # Many clusters use no patterns.

        options = re2.Options()
        options.log_errors = False  # RE2 would print the pattern to standard error.
        options.never_capture = True
        options.max_mem = _MAX_MEMORY
        try:
            self._compiled = re2.compile(text, options)
        except UnicodeEncodeError:
            raise ValueError(f"error parsing regexp: invalid UTF-8: `{text!a}`") from None
        except re2.error as cause:
            raise ValueError(f"error parsing regexp: {_go_message(cause, text)}") from None
        self.size: int = self._compiled.programsize
        self._set = None
        if self.size <= _MAX_SET_SIZE:
            # A one-pattern set matches faster than the pattern itself, which also tracks positions.
            self._set = re2.Set.SearchSet(options)
            self._set.Add(text)
            self._set.Compile()

    def search(self, text: str) -> bool:
        """Return whether the pattern matches anywhere in `text`. Releases the GIL."""
        encoded = text.encode(errors="replace")
        if self._set is None:
            return self._compiled.search(encoded.decode()) is not None
        return bool(self._set.Match(encoded))


@lru_cache(maxsize=256)
def compile_pattern(text: str) -> Pattern:
    """Return the compiled pattern. Raises ValueError with Go's message."""
    return Pattern(text)


def pattern_error(text: str) -> str:
    """Return why `text` is not a regular expression in Go's syntax, or ""."""
    try:
        compile_pattern(text)
    except ValueError as error:
        return str(error)
    return ""


def total_error(texts: Iterable[str]) -> str:
    """Return an error if these patterns are too large in total, or "". Stops compiling at the limit."""
    length, classes, size, first_error = 0, 0, 0, ""
    for text in dict.fromkeys(texts):
        length += len(text)
        if length > MAX_TOTAL_LENGTH:
            return f"the regular expressions are longer than {MAX_TOTAL_LENGTH} characters in total"
        classes += text.lower().count(r"\p")
        if classes > MAX_TOTAL_CLASSES:
            return f"the regular expressions have more than {MAX_TOTAL_CLASSES} Unicode classes in total"
        try:
            size += compile_pattern(text).size
        except ValueError as error:
            size += _INVALID_SIZE
            first_error = first_error or str(error)
        if size > MAX_TOTAL_SIZE:
            return first_error or (
                f"the regular expressions compile to more than {MAX_TOTAL_SIZE} instructions in total; use fewer "
                "counted repetitions of Unicode classes such as \\pL"
            )
    return ""


def with_groups(text: str) -> Any:
    """Compile an RE2 pattern with capture groups. Raises ValueError."""
    import re2

    options = re2.Options()
    options.log_errors = False
    try:
        return re2.compile(text, options)
    except re2.error as cause:
        raise ValueError("not a regular expression") from cause


def replaced(pattern: Any, text: str, new: str) -> Iterator[str]:
    """Yield `text` in pieces, with `new` for each match of a pattern of `with_groups`.

    As in Go, `new` may have `$1`, `${1}`, `${name}` and `$$`. A group that does not exist is empty.
    """
    end = None
    for match in pattern.finditer(text):
        # Go ignores an empty match right after a match. The binding reports it, and some empty matches twice.
        if match.end() != end:
            yield text[end : match.start()]
            yield _REFERENCE.sub(partial(_group, match), new)
            end = match.end()
    yield text[end:]


def _group(match: Any, reference: re.Match[str]) -> str:
    name = reference[1] or reference[2]
    if name is None:
        return "$"
    try:
        return match.group(int(name) if name.isdigit() else name) or ""
    except IndexError, KeyError, ValueError:
        return ""


def _go_message(cause: Exception, pattern: str) -> str:
    raw = cause.args[0]
    text = raw.decode(errors="replace") if isinstance(raw, bytes) else str(raw)
    for re2_message, go_message in _GO_MESSAGES.items():
        if text.startswith(re2_message):
            where = (
                pattern[:_MAX_DISPLAY_CHARS]
                if go_message == _TOO_LARGE
                else text[len(re2_message) :].removeprefix(": ")
            )
            return f"{go_message}: `{where}`"
    reason, _, where = text.partition(": ")
    return f"{reason}: `{where}`"
