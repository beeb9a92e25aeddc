"""Suggest the intended job key for a typo or for a key from another orchestrator."""

import difflib
from collections.abc import Collection

# What other orchestrators, and Nomad's HCL, call the fields of a job.
_OTHER_NAMES: dict[str, tuple[str, ...]] = {
    "attribute": ("LTarget", "Attribute"),
    "cron": ("Spec",),
    "data": ("EmbeddedTmpl",),
    "destination": ("DestPath", "RelativeDest"),
    "entrypoint": ("Config",),
    "group": ("TaskGroups",),
    "groups": ("TaskGroups",),
    "image": ("Config",),
    "instances": ("Count",),
    "labels": ("Meta",),
    "logs": ("LogConfig",),
    "operator": ("Operand",),
    "ports": ("Networks", "DynamicPorts"),
    "replicas": ("Count",),
    "scale": ("Count", "Scaling"),
    "source": ("GetterSource", "SourcePath"),
    "static": ("Value",),
    "value": ("RTarget",),
}


def likely_key(word: str, known: Collection[str]) -> str:
    """Return the known key that `word` most likely means, or ""."""
    by_plain = {_normalize(key): key for key in known}
    typed = _normalize(word)
    if typed in by_plain:
        return by_plain[typed]
    for other in _OTHER_NAMES.get(typed, ()):
        if other in known:
            return other
    if len(typed) >= 3:
        # Memory is MemoryMB, Environment is Env, Restart is RestartPolicy.
        begins = [
            key
            for key in by_plain
            if len(key) > 2 and (key.startswith(typed) or typed.startswith(key))
        ]
        if begins:
            return by_plain[min(begins, key=lambda key: (abs(len(key) - len(typed)), key))]
    close = difflib.get_close_matches(typed, by_plain, n=1, cutoff=0.6)
    return by_plain[close[0]] if close else ""


def _normalize(key: str) -> str:
    return key.lower().replace("_", "").replace("-", "")
