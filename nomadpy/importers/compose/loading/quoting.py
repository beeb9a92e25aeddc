"""Read commands and unquoted values as Docker Compose does, which differs from a shell and from Swarm."""

import re

from nomadpy.importers.source import Field

_PART = re.compile(
    r"""'([^']*)'|"((?:\\.|[^"\\])*+)"|(\\.|`[^`]*`|\$\([^()]*\)|[^ \t\r\n'"\\;&|<>])""", re.DOTALL
)
_WORD = re.compile(rf"[ \t\r\n]*+(?P<word>(?:{_PART.pattern})+)", re.DOTALL)
_NUMBER_OR_DATE = re.compile(
    r"[-+]?(0[xob][\da-f_]+|(\d[\d_]*+\.?\d*+|\.\d+)(e[-+]?\d+)?)|\d{4}-\d\d-\d\d(T[\d:.Z+-]+)?",
    re.IGNORECASE,
)
_CANONICAL = re.compile(r"0|-?[1-9]\d{0,18}|-?(0(?!\.0000)|[1-9]\d{0,5})\.\d{0,8}[1-9]")


def split_command(command: Field) -> list[str]:
    """Return a command's arguments. Raises InvalidRequestError."""
    if not command.is_text:
        return command.texts()
    text, at, words = command.text(), 0, []
    while match := _WORD.match(text, at):
        words.append(_PART.sub(_unquoted, match["word"]))
        at = match.end()
    if rest := text[at:].lstrip(" \t\r\n"):
        if rest[0] not in ";&|<>":
            raise command.error("has an unterminated quote")
        if text[at] == ">" and words and words[-1][:1].isdigit():
            words.pop()
        command.differs(
            f'as in Compose, it ends at the unquoted "{rest[0]}"; to run the rest, use sh -c'
        )
    return words


def _unquoted(part: re.Match[str]) -> str:
    letters, text = {"n": "\n", "t": "\t"}, part[2] or part[3] or ""
    return part[1] or re.sub(r"(?s)\\(.)", lambda escape: letters.get(escape[1], escape[1]), text)


def normalize_value(entry: Field) -> None:
    """Lowercase a YAML boolean. A number may be a deployed password, so it stays as written."""
    text = entry.written if entry.is_unquoted else ""
    if text in ("True", "TRUE", "False", "FALSE"):
        entry.value = text.lower()
    elif _NUMBER_OR_DATE.fullmatch(text) and not _CANONICAL.fullmatch(text):
        entry.differs(
            "it is passed as written, while Docker Compose reformats a number or date; quote it"
        )
