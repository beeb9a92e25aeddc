"""Compose variable interpolation (`${NAME:-default}`) and env files."""

import re
from collections import ChainMap
from collections.abc import Mapping

from nomadpy.importers.source import Field, Lookup

MAX_NESTING = 20
MAX_LENGTH = 1024 * 1024
UNSET = "it has no value and the variable is not set, so it is omitted"
_TOKEN = re.compile(r"\$\$|\$([A-Za-z_]\w*)|\$\{", re.ASCII)
_EXPANSION = re.compile(r"([A-Za-z_]\w*)(?:(:?)([-+?])(.*))?", re.ASCII | re.DOTALL)
_BRACE = re.compile(r"[{}]")
_BLANK = re.compile(r"(?:\s|#.*)*+")
_ENTRY = re.compile(
    r"""(?:export[ \t]+)?(?P<name>[\w.\[\]-]+)[ \t]*+
    (?:[=:](?:[ \t]*'(?P<single>(?:\\'|[^'])*)'|[ \t]*"(?P<double>(?:\\[\s\S]|[^"\\])*+)"|(?![ \t]*['"])(?P<bare>.*+)))?
    [ \t]*(?:\#.*)?(?:\n|$)""",
    re.VERBOSE,
)
_LETTERS = {"n": "\n", "r": "\r", "t": "\t", "\\": "\\", '"': '"', "$": "$$"}


def substitute(text: str, known: Mapping[str, str], where: Field, depth: int = 0) -> str:
    """Substitute the variables in a string. An unset variable becomes empty and is reported at `where`."""
    result, at = "", 0
    while match := _TOKEN.search(text, at):
        result += text[at : match.start()]
        at = match.end()
        if match[0] == "${":
            end = _closing(text, at, where)
            result += _value(text[at:end], known, where, depth)
            at = end + 1
        else:
            result += _value(match[1], known, where, depth) if match[1] else "$"
        if len(result) > MAX_LENGTH:
            raise where.error("exceeds 1 MiB after variable expansion")
    return result + text[at:]


def has_variables(text: str) -> bool:
    """Return whether `substitute` looks up any variable."""
    return any(match[0] != "$$" for match in _TOKEN.finditer(text))


def _closing(text: str, start: int, where: Field) -> int:
    opened = 1
    for brace in _BRACE.finditer(text, start):
        opened += 1 if brace[0] == "{" else -1
        if not opened:
            return brace.start()
    raise where.error("has a ${ with no closing }; use $$ for a literal dollar sign")


def _value(expression: str, known: Mapping[str, str], where: Field, depth: int) -> str:
    match = _EXPANSION.fullmatch(expression)
    if match is None:
        raise where.error("has a ${...} with no variable name; use $$ for a literal dollar sign")
    if depth > MAX_NESTING:
        raise where.error(f"has variables nested more than {MAX_NESTING} levels deep")
    name, colon, operator, other = match.groups("")
    is_set = bool(known.get(name)) if colon else name in known
    where.lookups.append(Lookup(name, known.get(name), other if operator == "-" else ""))
    if name == "COMPOSE_PROJECT_NAME" and name not in known:
        where.blocks(f"only Docker Compose sets {name} automatically; add it to .env")
    if operator == "+":
        return substitute(other, known, where, depth + 1) if is_set else ""
    if is_set:
        return known[name]
    if operator == "?":
        raise where.error(f"requires the variable {name}: {other or 'set it or add it to .env'}")
    if not operator:
        # The text after a $ may be part of a password.
        subject = f"the variable {name}" if name.isupper() else "a variable in this value"
        where.differs(
            f"{subject} is not set and expands to an empty string; use $$ for a literal dollar sign"
        )
    return substitute(other, known, where, depth + 1)


def read_env(
    text: str,
    path: str,
    known: Mapping[str, str],
    reported: list[Field],
    fallback: Mapping[str, str] | None = None,
) -> dict[str, str]:
    """Parse an env file and add its lines to `reported`. Values may reference `known`, earlier lines and `fallback`."""
    env: dict[str, str] = {}
    visible = ChainMap(dict(known), env, dict(fallback or {}))
    at, line = 0, 1
    while (blank := _BLANK.match(text, at)) and blank.end() < len(text):
        line += blank[0].count("\n")
        entry = _ENTRY.match(text, blank.end())
        where = Field({}, path, line, entry["name"] if entry else "the line")
        if entry is None:
            raise where.error("is not in NAME=VALUE format or has an unterminated quote")
        reported.append(where)
        if (value := _entry_value(entry, visible, where)) is not None:
            env[entry["name"]] = value
        else:
            # The line may be a piece of a secret, so only its number is shown.
            where.path = ""
            where.differs(UNSET)
        at, line = entry.end(), line + entry[0].count("\n")
    return env


def _entry_value(entry: re.Match[str], known: Mapping[str, str], where: Field) -> str | None:
    if entry["single"] is not None:
        return entry["single"].replace("\\'", "'")
    if entry["double"] is not None:
        unescaped = re.sub(
            r"\\(.)", lambda match: _LETTERS.get(match[1], match[0]), entry["double"]
        )
        return substitute(unescaped, known, where)
    if entry["bare"] is not None:
        if re.match(r"\s* #", entry["bare"]):
            where.differs("it is empty, while Docker Compose takes the comment as its value")
        return substitute(entry["bare"].partition(" #")[0].strip(), known, where)
    if entry["name"].isupper():
        where.lookups.append(Lookup(entry["name"], known.get(entry["name"])))
    return known.get(entry["name"])
