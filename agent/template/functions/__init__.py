"""Compatibility alias for `nomadpy.jobspec.template.functions` and its modules."""

import importlib
import sys

for _name in ("data", "library", "lookups", "numbers", "refused", "scratch", "text"):
    _module = importlib.import_module(f"nomadpy.jobspec.template.functions.{_name}")
    sys.modules[f"{__name__}.{_name}"] = globals()[_name] = _module
