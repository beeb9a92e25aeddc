"""Encode values as JSON the way Go does: sorted keys, no spaces, and `<`, `>`, and `&` escaped."""

import json
from decimal import Decimal
from typing import Any

from nomadpy.hcl.functions.signature import FunctionError
from nomadpy.hcl.values import to_text

_HTML = str.maketrans(
    {"<": "\\u003c", ">": "\\u003e", "&": "\\u0026", "\u2028": "\\u2028", "\u2029": "\\u2029"}
)


def json_text(value: Any, *, escape_html: bool = True) -> str:
    """Return the value as JSON. Raises FunctionError for an infinite number."""
    if isinstance(value, str):
        text = json.dumps(value, ensure_ascii=False)
        return text.translate(_HTML) if escape_html else text
    if value is None:
        return "null"
    if isinstance(value, Decimal):
        if not value.is_finite():
            raise FunctionError("cannot serialize infinity as JSON")
        return to_text(value)
    if isinstance(value, bool):
        return to_text(value)
    if isinstance(value, tuple):
        return "[" + ",".join(json_text(item, escape_html=escape_html) for item in value) + "]"
    fields = (
        f"{json_text(key, escape_html=escape_html)}:{json_text(value[key], escape_html=escape_html)}"
        for key in sorted(value)
    )
    return "{" + ",".join(fields) + "}"
