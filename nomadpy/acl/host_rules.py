"""Check a host name against a namespace's `host_name_config`."""

from nomadpy.acl.compiled import glob_matches
from nomadpy.models.access.namespace import ClaimRules, Namespace


def host_rule_error(namespace: Namespace, name: str) -> str:
    """Return why a namespace may not claim a lowercase name, or "". A wildcard must not cover any denied name."""
    rules = namespace.host_name_configuration or ClaimRules()
    rejected = f'host name "{name}" is not allowed in namespace "{namespace.name}"'
    for entry in rules.denied or ():
        if _overlaps(entry.lower(), name):
            return f"{rejected}: it denies {entry}"
    if rules.allowed is None or any(glob_matches(entry.lower(), name) for entry in rules.allowed):
        return ""
    allowed = f"only {', '.join(rules.allowed)}" if rules.allowed else "none"
    return f"{rejected}: it allows {allowed}"


def _overlaps(pattern: str, name: str) -> bool:
    if name.startswith("*."):
        # The name under the wildcard that is most likely to match.
        name = pattern.partition(".")[0].replace("*", "x") + name[1:]
    return name == "*" or glob_matches(pattern, name)
