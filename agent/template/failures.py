"""Explain why a template failed: line, function and reason, without the secrets it has read. Pure.

A function's error may quote its arguments, which may be secrets or derived from them. So the arguments of the failing call
are recorded, and whatever the message shares with them is redacted, unless it is written in the template itself.
"""

import functools
import re
from collections.abc import Callable, Mapping
from typing import Any

from nomadpy.jobspec.template.engine import ContextFunction, TemplateSyntaxError
from nomadpy.jobspec.template.inputs import TemplateError

REDACTED = "[redacted]"
MAX_REASON = 300
"""Characters."""
_PART = re.compile(
    r"""(?<!\w)(?P<quote>["'])(?P<inside>(?:\\.|(?!(?P=quote)).)*)(?P=quote)|\S+""", re.DOTALL
)
_CALL_FAILED = re.compile(r"function '(\w+)' failed: ")
# Messages of the template library whose numbers are counts and limits, not values.
_COUNTS = re.compile(
    r"wrong number of args|argument \d+ to|exceeded maximum|[\w -]+ budget exceeded"
)
_PUNCTUATION = ".,:;()[]"


class FailedCall:
    """Wraps the template functions for one render, and records the call that raised."""

    def __init__(self) -> None:
        self.name = ""
        self.arguments: tuple[Any, ...] = ()

    def watch(
        self, functions: Mapping[str, Callable[..., Any]], source: str
    ) -> dict[str, Callable[..., Any]]:
        return {
            name: self._watched(name, function)
            if name in source and not isinstance(function, ContextFunction)
            else function
            for name, function in functions.items()
        }

    def _watched(self, name: str, function: Callable[..., Any]) -> Callable[..., Any]:
        @functools.wraps(function)
        def call(*arguments: Any) -> Any:
            try:
                return function(*arguments)
            except Exception:
                self.name, self.arguments = name, arguments
                raise

        return call


def syntax_error(error: TemplateSyntaxError) -> str:
    """The template has read nothing yet, so there is nothing to redact."""
    return f"line {error.line}, column {error.column}: {str(error).split(': ', 1)[-1]}"


def execution_error(error: Exception, call: FailedCall, source: str, *, has_secrets: bool) -> str:
    """has_secrets: whether the template has read anything that may be secret. Raises a MemoryError that caused it."""
    line = getattr(error, "line", None)
    where = f"line {line}, column {getattr(error, 'column', 1)}: " if line else ""
    if isinstance(error, RecursionError):
        return f"{where}the template is nested too deeply"
    reason, is_own_message = getattr(error, "message", str(error)), False
    cause: BaseException | None = error
    while cause is not None:
        if isinstance(cause, MemoryError):
            raise cause
        if isinstance(cause, TemplateError) and not is_own_message:
            reason, is_own_message = str(cause), True
        cause = cause.__cause__
    name = call.name
    if failed := _CALL_FAILED.match(reason):
        name, reason = name or failed[1], reason[failed.end() :]
    reason = reason.removeprefix(f"{name}: ")[: 4 * MAX_REASON]
    if has_secrets:
        reason = _redacted(reason, call.arguments, source, is_own_message=is_own_message)
    return f"{where}{f'{name}: ' if name else ''}{reason[:MAX_REASON]}"


def _redacted(reason: str, arguments: tuple[Any, ...], source: str, *, is_own_message: bool) -> str:
    """is_own_message: it is from our own functions, which put text from their arguments in quotes."""
    private = [text for text in map(str, arguments) if text not in source]
    private_text = "\n".join(private).lower()
    words, public = (set(re.findall(r"\w+", text)) for text in (private_text, source))

    def part(match: re.Match[str]) -> str:
        if match["quote"]:
            return match[0] if match["inside"] in source else REDACTED
        word = match[0].strip(_PUNCTUATION)
        if not word or word in public:
            return match[0]
        if word.lstrip("-").isdigit():
            secret = word in private or not (is_own_message or _COUNTS.match(reason))
        else:
            pieces = re.findall(r"\w+", word.lower())
            secret = not is_own_message and (
                any(
                    piece in words or (len(piece) > 3 and piece in private_text) for piece in pieces
                )
                or (not pieces and word in private_text)
            )
        return match[0].replace(word, REDACTED) if secret else match[0]

    if not is_own_message:
        for text in sorted(private, key=len, reverse=True):
            if len(text) > 3 or text == reason:
                reason = reason.replace(text[: 2 * MAX_REASON], REDACTED)
    return re.sub(
        rf"{re.escape(REDACTED)}(\s*{re.escape(REDACTED)})+", REDACTED, _PART.sub(part, reason)
    )
