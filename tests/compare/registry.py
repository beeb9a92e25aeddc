"""The `@probe` decorator, and the list of all probes."""

import fnmatch
import importlib
import pkgutil
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from tests.compare import probes

Observations = dict[str, Any]
"""What a probe saw: JSON values by key. Nested dictionaries are flattened to `outer/inner`."""


@dataclass(frozen=True)
class Probe:
    name: str
    function: Callable[..., Observations]
    config: str
    arguments: tuple[Any, ...] = ()
    long: bool = False


_PROBES: dict[str, Probe] = {}


def probe(function=None, *, config="", each=None, long=False):
    """Register a function that takes an `Agent` and returns its observations.

    config: HCL added to the agent's configuration. Probes with the same `config` share one agent and run in parallel.
    each: registers one probe per entry, named after the key, with the value as the function's further arguments.
    long: too slow for `./run test`.
    """

    def register(function):
        name = f"{function.__module__.rpartition('.')[2]}.{function.__name__}"
        variants = {f"{name}.{key}": tuple(value) for key, value in (each or {}).items()}
        for full_name, arguments in (variants or {name: ()}).items():
            _PROBES[full_name] = Probe(full_name, function, config, arguments, long)
        return function

    return register(function) if function else register


def select(patterns: Sequence[str] = ()) -> list[Probe]:
    """Return the probes whose names start with one of the glob patterns, or all of them."""
    for module in pkgutil.iter_modules(probes.__path__):
        importlib.import_module(f"{probes.__name__}.{module.name}")
    return [
        entry
        for name, entry in sorted(_PROBES.items())
        if not patterns or any(fnmatch.fnmatchcase(name, f"{pattern}*") for pattern in patterns)
    ]


def flattened(observations: Observations, prefix: str = "") -> Observations:
    flat = {}
    for key, value in observations.items():
        if isinstance(value, dict) and value:
            flat |= flattened(value, f"{prefix}{key}/")
        else:
            flat[f"{prefix}{key}"] = value
    return flat
