"""Validate version constraints and names in a job."""

import re

_CLAUSE = re.compile(
    r"\s*(?:=|!=|>|<|>=|<=|~>|)\s*v?[0-9]+(?:\.[0-9]+)*(?:-?[0-9A-Za-z-~]+(?:\.[0-9A-Za-z-~]+)*)?"
    r"(?:\+[0-9A-Za-z-~]+(?:\.[0-9A-Za-z-~]+)*)?\s*"
)
_LABEL = re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9-]{0,61}[A-Za-z0-9])?")
_VARIABLE = re.compile(r"\$\{[^}]*\}")


def version_constraint_error(text: str) -> str:
    """Return why `text` is not a version constraint such as `>= 1.2, < 2.0`, or ""."""
    for clause in text.split(","):
        if not _CLAUSE.fullmatch(clause):
            return f"Malformed constraint: {clause}"
    return ""


def valid_label(text: str) -> bool:
    """Whether `text` is a DNS label (RFC 1123), ignoring `${...}` references."""
    return bool(_LABEL.fullmatch(_VARIABLE.sub("ENV-VAR", text)))


def valid_hostname(text: str) -> bool:
    """Whether `text` is a DNS name, which may contain underscores."""
    return len(text) <= 253 and all(
        _LABEL.fullmatch(part) for part in text.replace("_", "a").split(".")
    )
