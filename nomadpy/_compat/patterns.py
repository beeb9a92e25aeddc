"""Regular expression helpers of release 7652b5c, which return Python patterns. Current code uses RE2."""

from __future__ import annotations

import re

# Syntax that Python supports and RE2 does not: lookaround, conditionals, atomic groups, comments, backreferences.
_PYTHON_ONLY = re.compile(r"(?<!\\)(?:\\\\)*(\(\?(?:=|!|<=|<!|\(|>|#|P=|P>)|\\[1-9])")
# Syntax that Go supports and Python does not.
_GO_ONLY = ((re.compile(r"(?<!\\)((?:\\\\)*)\\z"), r"\1\\Z"),)
_INLINE_FLAGS = re.compile(r"\(\?([imsU]+)\)")


def compile_regexp(text: str) -> re.Pattern[str]:
    r"""Compile a Go regular expression. Raises ValueError with Go's error message.

    Unlike Go's engine, Python's backtracks and lacks named character classes such as \pL.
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
    inline_flags = _INLINE_FLAGS.search(ported)
    if inline_flags and inline_flags.start() > 0:
        ported = f"{ported[: inline_flags.start()]}(?{inline_flags.group(1)}:{ported[inline_flags.end() :]})"
    try:
        return re.compile(ported)
    except re.error as cause:
        raise ValueError(_go_error_message(text, cause)) from cause
    except (RecursionError, OverflowError):
        raise ValueError("error parsing regexp: expression too large") from None


def regexp_fault(text: str) -> str:
    """Return why `text` is not a valid Go regular expression, or ""."""
    try:
        compile_regexp(text)
    except ValueError as fault:
        return str(fault)
    return ""


def _go_error_message(text: str, cause: re.error) -> str:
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
