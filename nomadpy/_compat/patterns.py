"""Regular expression helpers of release 7652b5c, which return Python patterns. Current code uses RE2."""

from __future__ import annotations

import re

# What Python understands and Go's RE2 does not: look-around, conditionals, atomic groups, comments, back-references.
_PYTHON_ONLY = re.compile(r"(?<!\\)(?:\\\\)*(\(\?(?:=|!|<=|<!|\(|>|#|P=|P>)|\\[1-9])")
# What Go understands and Python does not.
_GO_ONLY = ((re.compile(r"(?<!\\)((?:\\\\)*)\\z"), r"\1\\Z"),)
_FLAGS_INSIDE = re.compile(r"\(\?([imsU]+)\)")


def compile_regexp(text: str) -> re.Pattern[str]:
    """Compile a regular expression of Go's dialect. Raises ValueError with Go's words.

    Differs from Go where Python's engine does: it backtracks, and named character classes such as \\pL are unknown.
    """
    foreign = _PYTHON_ONLY.search(text)
    if foreign:
        construct = foreign.group(1)
        reason = (
            "invalid escape sequence"
            if construct[0] == "\\"
            else "invalid or unsupported Perl syntax"
        )
        raise ValueError(f"error parsing regexp: {reason}: `{construct}`")
    ported = text
    for pattern, replacement in _GO_ONLY:
        ported = pattern.sub(replacement, ported)
    # Go allows flags anywhere; Python 3.11 at the start only, or scoped to a group.
    inside = _FLAGS_INSIDE.search(ported)
    if inside and inside.start() > 0:
        ported = f"{ported[: inside.start()]}(?{inside.group(1)}:{ported[inside.end() :]})"
    try:
        return re.compile(ported)
    except re.error as cause:
        raise ValueError(_in_go_words(text, cause)) from cause
    except (RecursionError, OverflowError):
        raise ValueError("error parsing regexp: expression too large") from None


def regexp_fault(text: str) -> str:
    """Return why `text` is no regular expression of Go's dialect, or ""."""
    try:
        compile_regexp(text)
    except ValueError as fault:
        return str(fault)
    return ""


def _in_go_words(text: str, cause: re.error) -> str:
    position = cause.pos or 0
    message = cause.msg
    if message.startswith("unterminated character set"):
        reason, where = "missing closing ]", text[position:]
    elif message.startswith("missing ), unterminated subpattern"):
        reason, where = "missing closing )", text
    elif message.startswith("unbalanced parenthesis"):
        reason, where = "unexpected )", text
    elif message.startswith("nothing to repeat"):
        reason, where = "missing argument to repetition operator", text[position : position + 1]
    elif message.startswith("multiple repeat"):
        reason, where = (
            "invalid nested repetition operator",
            text[max(0, position - 1) : position + 1],
        )
    elif message.startswith("bad character range"):
        reason, where = "invalid character class range", message.rpartition(" ")[2]
    elif message.startswith("bad escape (end of pattern)"):
        reason, where = "trailing backslash at end of expression", ""
    elif message.startswith("bad escape"):
        reason, where = "invalid escape sequence", message.rpartition(" ")[2]
    else:
        reason, where = message, text[position:]
    return f"error parsing regexp: {reason}: `{where}`"
