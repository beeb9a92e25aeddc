"""Resolve `${...}` references in a job using node and task values.

The lookup key is the text between the braces: `node.unique.id`, `attr.kernel.name`, `meta.rack`, `NOMAD_TASK_DIR`.
`env["X"]` and `env.X` refer to the variable X, and `attr["x.y"]` refers to `attr.x.y`. `$${` produces a literal
`${`, for example for a shell. Port labels and meta keys can be written with dashes even though the variable uses
underscores: `NOMAD_PORT_http-api`.
"""

import re
from collections.abc import Mapping
from typing import Any

# The first alternative matches an escaped `$${` and captures nothing.
_REFERENCE = re.compile(r"\$\$\{|\$\{([^${}]*)\}")
_SUBSCRIPT = re.compile(r"""\[\s*(["'])(.*?)\1\s*\]""")


def interpolate(text: str, env: Mapping[str, str]) -> str:
    """Return `text` with every known reference replaced and `$${` unescaped; unknown ones stay as they are."""
    if "${" not in text:
        return text

    def value(match: re.Match[str]) -> str:
        if match[1] is None:
            return "${"
        resolved = lookup(match[1], env)
        return match[0] if resolved is None else resolved

    return _REFERENCE.sub(value, text)


def interpolate_value(value: Any, env: Mapping[str, str]) -> Any:
    """Return a copy of `value` with all nested strings interpolated, including map keys."""
    if isinstance(value, str):
        return interpolate(value, env)
    if isinstance(value, Mapping):
        return {
            interpolate(key, env) if isinstance(key, str) else key: interpolate_value(item, env)
            for key, item in value.items()
        }
    if isinstance(value, list | tuple):
        return [interpolate_value(item, env) for item in value]
    return value


def escape(text: str) -> str:
    """Return the string that `interpolate` turns into `text`, whichever names are known."""
    return text.replace("${", "$${")


def lookup(reference: str, env: Mapping[str, str]) -> str | None:
    """Resolve the content of a `${...}`, or return None if it is unknown."""
    name = reference.strip()
    if name in env:
        return env[name]
    name = _SUBSCRIPT.sub(lambda match: "." + match[2], name)
    if name in env:
        return env[name]
    if name.startswith("env."):
        return env.get(name[4:])
    if name.startswith("NOMAD_") and (env_value := env.get(name.replace("-", "_"))) is not None:
        return env_value
    return env.get("env." + name)


def references(text: str) -> list[str]:
    """Return the content of every unescaped `${...}`, in order."""
    return [match[1].strip() for match in _REFERENCE.finditer(text) if match[1] is not None]
