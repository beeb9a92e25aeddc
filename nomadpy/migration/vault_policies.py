"""Translate Vault policies into an ACL policy for the variables that hold built-in secrets. Pure."""

import json
import re
from collections.abc import Iterable, Iterator, Mapping

from nomadpy.hcl import expressions as ast
from nomadpy.hcl.config_parser import read_either
from nomadpy.hcl.diagnostics import HclError
from nomadpy.jobspec import vault_paths

_CLAIM = re.compile(r"\{\{\s*identity\.entity\.aliases\.[^.{}]+\.metadata\.(\w+)\s*\}\}")
_LEGACY = {
    "read": ["read", "list"],
    "write": ["read", "list"],
    "sudo": ["read", "list"],
    "deny": ["deny"],
}
_CAPABILITIES = {"data": {"read", "deny"}, "metadata": {"list"}, "": {"read", "list", "deny"}}
"""The capabilities that carry over from each KV endpoint. Version 1 has no endpoints."""


def translate(
    policies: Iterable[str], versions: Mapping[str, int], namespace: str, job: str
) -> str:
    """Return the policy on one line, or "" if it would allow nothing. Raises ValueError for an invalid Vault policy.

    versions: the KV version of each mount. Rules for other engines, and rules that depend on other identity data than
    the job's namespace and ID, are left out. Vault's `+` becomes `*`, which also matches slashes.
    """
    # A job ID must not become a wildcard.
    claims = {"nomad_namespace": namespace} | (
        {} if {"*", "+"} & set(job) else {"nomad_job_id": job}
    )
    rules: dict[str, set[str]] = {}
    for policy in policies:
        for pattern, capabilities in _rules(policy):
            path = _CLAIM.sub(lambda match: claims.get(match[1], match[0]), pattern).lstrip("/")
            if "{{" in path:
                continue
            for variable, endpoint in _variables(path, versions):
                if kept := capabilities & _CAPABILITIES[endpoint]:
                    rules.setdefault(variable, set()).update(kept)
    if all("deny" in capabilities for capabilities in rules.values()):
        return ""
    blocks = " ".join(
        f'path "{path}" {{ capabilities = {json.dumps(["deny"] if "deny" in capabilities else sorted(capabilities))} }}'
        for path, capabilities in sorted(rules.items())
    )
    return f"namespace {json.dumps(namespace)} {{ variables {{ {blocks} }} }}"


def _variables(path: str, versions: Mapping[str, int]) -> Iterator[tuple[str, str]]:
    """The variable patterns that a Vault pattern covers, each with the endpoint that it applies to."""
    for mount, version in versions.items():
        for endpoint in ("data", "metadata") if version == 2 else ("",):
            key = _below(path, "/".join(filter(None, (mount, endpoint))))
            if key:
                parts = re.split(r"\*$|(?<![^/])\+(?![^/])", f"{mount}/{key}")
                yield (
                    vault_paths.VARIABLE_PREFIX + "*".join(map(vault_paths.escape, parts)),
                    endpoint,
                )


def _below(pattern: str, prefix: str) -> str:
    """The part of a pattern that applies below a prefix, or "" if it matches nothing there."""
    segments = pattern.split("/")
    for name in prefix.split("/"):
        if len(segments) == 1 and segments[0].endswith("*") and name.startswith(segments[0][:-1]):
            return "*"
        if not segments or segments.pop(0) not in (name, "+"):
            return ""
    return "/".join(segments)


def _rules(policy: str) -> Iterator[tuple[str, set[str]]]:
    try:
        document = read_either(policy, name="policy")
        entries = [entry for entry in document.body.entries if entry.name == "path"]
        blocks = [block for entry in entries for block in document.labelled_blocks(entry)]
    except HclError as error:
        raise ValueError(error.message) from error
    for pattern, block in blocks:
        capabilities: set[str] = set()
        for entry in block.entries:
            value = entry.value
            if entry.name == "capabilities" and isinstance(value, ast.Items):
                capabilities |= {
                    str(item.value) for item in value.items if isinstance(item, ast.Literal)
                }
            elif entry.name == "policy" and isinstance(value, ast.Literal):
                capabilities.update(_LEGACY.get(str(value.value), ()))
        yield pattern, capabilities
