"""Read and write YAML with the types, quoting and key order of Go's yaml.v2, which Nomad's templates use."""

import math
import re
from typing import Any, ClassVar

import yaml

from nomadpy.jobspec.template.inputs import TemplateError

_LITERALS: dict[str, Any] = {
    **dict.fromkeys("y Y yes Yes YES on On ON true True TRUE".split(), True),
    **dict.fromkeys("n N no No NO off Off OFF false False FALSE".split(), False),
    **dict.fromkeys(("", "~", "null", "Null", "NULL"), None),
    **dict.fromkeys((".nan", ".NaN", ".NAN"), math.nan),
    **{
        f"{sign}.{word}": float(f"{sign}inf")
        for sign in ("", "+", "-")
        for word in ("inf", "Inf", "INF")
    },
}
_INTEGER = re.compile(r"([-+]?)(0[xX][0-9a-fA-F]+|0[oO]?[0-7]+|0[bB][01]+|0|[1-9][0-9]{0,19})")
_FLOAT = re.compile(r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?")
# Strings to yaml.v2, but quoted on output because other readers take them for numbers and dates.
_AMBIGUOUS = re.compile(
    r"[-+]?[0-9][0-9_]*(:[0-5]?[0-9])+(\.[0-9_]*)?|[0-9]{4}-[0-9]{1,2}-[0-9]{1,2}([Tt ][0-9][0-9:.Z+-]*)?"
)
_STRING = "tag:yaml.org,2002:str"
_PLAIN = "!plain"
_MAX_DEPTH = 200
"""Deep nesting takes the C loader quadratic time, and overflows its stack."""


def scalar(text: str) -> Any:
    """The value of an unquoted scalar."""
    if text in _LITERALS:
        return _LITERALS[text]
    if text[0] not in "+-.0123456789":
        return text
    bare = text.replace("_", "")
    if match := _INTEGER.fullmatch(bare):
        octal = match[2][0] == "0" and match[2].isdigit()
        value = int(bare, 8 if octal else 0)
        if -(1 << 63) <= value < 1 << 64:
            return value
    if _FLOAT.fullmatch(bare) and math.isfinite(float(bare)):
        return float(bare)
    return text


class _Loader(getattr(yaml, "CSafeLoader", yaml.SafeLoader)):  # type: ignore[misc]
    yaml_implicit_resolvers: ClassVar[dict[Any, Any]] = {
        "<": [("tag:yaml.org,2002:merge", re.compile("<<$"))],
        None: [(_PLAIN, re.compile(""))],
    }


_Loader.add_constructor(_PLAIN, lambda _, node: scalar(node.value))


def load(text: str) -> Any:
    """Parse the first document. Raises TemplateError. Aliases are rejected, because a few can expand to gigabytes."""
    try:
        # The C loader has no hook for aliases, so scan for them in a separate pass.
        depth = 0
        for event in yaml.parse(text, Loader=_Loader):
            depth += isinstance(event, yaml.CollectionStartEvent)
            depth -= isinstance(event, yaml.CollectionEndEvent)
            if depth > _MAX_DEPTH:
                raise TemplateError(f"parseYAML: nested more than {_MAX_DEPTH} levels deep")
            if isinstance(event, yaml.AliasEvent):
                raise TemplateError(
                    "parseYAML: aliases are not supported; repeat the value instead"
                )
            if isinstance(event, yaml.DocumentEndEvent):
                break
        return next(yaml.load_all(text, Loader=_Loader), None)
    except (yaml.YAMLError, ValueError, LookupError, AttributeError, RecursionError) as cause:
        mark = getattr(cause, "problem_mark", None)
        location = f" at line {mark.line + 1}, column {mark.column + 1}" if mark else ""
        raise TemplateError(f"parseYAML: invalid YAML{location}") from cause


class _Dumper(yaml.SafeDumper):
    """Writes each scalar in the style that its node specifies."""

    yaml_implicit_resolvers: ClassVar[dict[Any, Any]] = {}  # type: ignore[misc]


def dump(value: Any) -> str:
    """Serialize a value that contains only built-in Python types."""
    text: str = yaml.serialize(_node(value), Dumper=_Dumper, allow_unicode=True)
    return text.removesuffix("...\n").rstrip("\n")


def _node(value: Any) -> yaml.Node:
    if isinstance(value, dict):
        pairs = [(_node(key), _node(value[key])) for key in sorted(value, key=_key_order)]
        return yaml.MappingNode("tag:yaml.org,2002:map", pairs, flow_style=False)
    if isinstance(value, list):
        return yaml.SequenceNode("tag:yaml.org,2002:seq", list(map(_node, value)), flow_style=False)
    if isinstance(value, str):
        quoted = not isinstance(scalar(value), str) or _AMBIGUOUS.fullmatch(value) or value == "<<"
        return yaml.ScalarNode(
            _STRING, value, style="|" if "\n" in value else '"' if quoted else None
        )
    text = "null" if value is None else repr(value).lower()
    return yaml.ScalarNode(_STRING, {"inf": ".inf", "-inf": "-.inf", "nan": ".nan"}.get(text, text))


def _key_order(key: Any) -> tuple[int, Any]:
    """Sort booleans and numbers by value, then null, then strings."""
    if isinstance(key, str):
        return 2, _natural(key)
    return (1, 0) if key is None else (0, key)


def _natural(key: str) -> list[tuple[int, int, str]]:
    """Sort punctuation first, then numbers by value, then letters."""
    return [
        (1, len(number.lstrip("0")), number.lstrip("0"))
        if number
        else (2 * other.isalpha(), 0, other)
        for number, other in re.findall(r"([0-9]+)|(.)", key, re.DOTALL)
    ]
