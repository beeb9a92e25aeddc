"""Restore former methods and keyword arguments on a module that is imported under its former name."""

from __future__ import annotations

from operator import attrgetter
from types import ModuleType

from nomadpy._compat import former_keywords

KEYWORDS = {
    "agent.host_volume_plugins": {
        "MkdirPlugin.create": {"anew": "is_new"},
        "ExternalPlugin.create": {"anew": "is_new"},
    },
    "chaos.keeping": {"GuardianClient.__init__": {"tell": "on_event"}},
    "chaos.pictures": {"Axis.bar": {"told": "tooltip"}},
    "hcl.faults": {
        "NamedText.brief": {"fault": "problem"},
        "NamedText.shown": {"fault": "problem"},
    },
    "jobspec.faults": {"format_errors": {"faults": "problems"}, "nested": {"faults": "problems"}},
}
"""For each former module, its functions' renamed parameters."""

MEMBERS = {
    "chaos.history": {"Call.told": "describe"},
    "hcl.faults": {"DiagnosticError.fault": "problem", "HclError.faults": "problems"},
}
"""For each former module, the current names of its classes' methods and attributes."""


def adapt(former_name: str, module: ModuleType) -> None:
    """Extend `module` in place. Its current names keep working."""
    key = former_name.removeprefix("nomadpy.")
    for path, renamed in KEYWORDS.get(key, {}).items():
        owner, name = _locate(module, path)
        setattr(owner, name, former_keywords(**renamed)(getattr(owner, name)))
    for path, current in MEMBERS.get(key, {}).items():
        owner, name = _locate(module, path)
        setattr(owner, name, getattr(owner, current, None) or property(attrgetter(current)))


def _locate(module: ModuleType, path: str) -> tuple[object, str]:
    owner, _, name = path.rpartition(".")
    return getattr(module, owner) if owner else module, name
