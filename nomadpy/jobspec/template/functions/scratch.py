"""The `scratch` function: temporary storage that lasts for one render."""

import re
from typing import Any

from nomadpy.jobspec.template.inputs import TemplateError

METHODS = ("Key", "Get", "Set", "SetX", "MapSet", "MapSetX", "MapValues")

# An unterminated string or comment extends to the end, so that it is not scanned again from each later start.
_TEXT = r'"(?:\\.|[^"\\])*(?:"|\\?\Z)|`[^`]*`|/\*.*?(?:\*/|\Z)'
_USE = re.compile(rf"{_TEXT}|(?<![\w.$])scratch(?=\.)", re.DOTALL)


class Scratch:
    """The scratch pad. Its methods are named exactly as templates call them."""

    def __init__(self) -> None:
        self._values: dict[str, Any] = {}

    def Key(self, key: str) -> bool:  # noqa: N802
        return key in self._values

    def Get(self, key: str) -> Any:  # noqa: N802
        return self._values.get(key)

    def Set(self, key: str, value: Any) -> str:  # noqa: N802
        self._values[key] = value
        return ""

    def SetX(self, key: str, value: Any) -> str:  # noqa: N802
        self._values.setdefault(key, value)
        return ""

    def MapSet(self, key: str, inner: str, value: Any) -> str:  # noqa: N802
        self._map(key)[inner] = value
        return ""

    def MapSetX(self, key: str, inner: str, value: Any) -> str:  # noqa: N802
        self._map(key).setdefault(inner, value)
        return ""

    def MapValues(self, key: str) -> list[Any]:  # noqa: N802
        return [value for _, value in sorted(self._map(key).items())] if self.Key(key) else []

    def _map(self, key: str) -> dict[str, Any]:
        mapping = self._values.setdefault(key, {})
        if not isinstance(mapping, dict):
            raise TemplateError("scratch: the value at this key is not a map")
        return mapping


def in_parentheses(source: str, left: str, right: str) -> str:
    """Rewrite `scratch.Set` as `(scratch).Set`. They are equivalent in Go, but the engine supports only the latter."""
    if "scratch." not in source:
        return source
    action = re.compile(rf"{re.escape(left)}(?:{_TEXT}|(?!{re.escape(right)})[^\"`])*", re.DOTALL)

    def replaced(match: re.Match[str]) -> str:
        return "(scratch)" if match[0] == "scratch" else match[0]

    return action.sub(lambda match: _USE.sub(replaced, match[0]), source)
