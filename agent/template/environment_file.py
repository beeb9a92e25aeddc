"""Parse `KEY=value` lines as Nomad does for templates with `env = true`. Pure.

| Part of a value | Means |
|---|---|
| unquoted | itself, without the spaces around; `#` begins a comment |
| `'in single quotes'` | itself |
| `"in double quotes"` | as in JSON, with `\\n` and the other escapes; so `toJSON` writes any text into one line |

Adjacent parts are concatenated: `a'b'"c"` is `abc`. Blank lines, comments and a leading `export ` are ignored.
"""

import json
import re

_KEY = re.compile(r"(?:export\s+)?([A-Za-z_][A-Za-z0-9_./-]*)\s*=\s*")
_PART = re.compile(r"""("(?:[^"\\]|\\.)*")|'([^']*)'|([^"'#]+)""")


class EnvironmentFileError(ValueError):
    """A line could not be parsed. The message never quotes the text, which may be secret."""


def parse(text: str) -> dict[str, str]:
    """Return the variables. For duplicate names, the last wins. Raises EnvironmentFileError."""
    variables: dict[str, str] = {}
    # A lone carriage return does not end a line, because it may be part of a rendered value.
    line_end = "\r" if text.endswith("\r") and "\n" not in text else "\n"
    for number, raw_line in enumerate(text.removeprefix("\ufeff").split(line_end), 1):
        line = raw_line.strip()
        if not line or line.startswith("#"):
            continue
        key = _KEY.match(line)
        value = _value(line[key.end() :]) if key else None
        if key is None or value is None:
            raise EnvironmentFileError(f"line {number} is not KEY=value")
        variables[key[1]] = value
    return variables


def _value(text: str) -> str | None:
    """Return None for an unclosed quote or for characters that are invalid in a variable."""
    parts, position, quoted = [], 0, False
    while position < len(text) and text[position] != "#":
        match = _PART.match(text, position)
        if match is None:
            return None
        position = match.end()
        quoted = match[3] is None
        try:
            parts.append(json.loads(match[1]) if match[1] else match[2] if quoted else match[3])
        except ValueError:
            return None
    if parts and not quoted:
        parts[-1] = parts[-1].rstrip()
    value = "".join(parts)
    return None if "\0" in value else value
