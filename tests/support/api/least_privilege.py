"""Derive the tokens that a route must accept and reject from its rule in access_table.py."""

import itertools
import json
import typing

from nomadpy.rpc.authorization import Capability
from tests.support.api.access_table import ANY, OPEN

CAPABILITIES = frozenset(typing.get_args(Capability)) - {"management"}
"""Everything that a policy can grant."""

_INCLUDES = {
    "agent:write": "read",
    "kv:read": "list",
    "kv:write": "read list",
    "namespace:host-volume-create": "host-volume-read",
    "namespace:host-volume-register": "host-volume-create host-volume-read",
    "node:write": "read",
    "operator:read": "keyring-read",
    "operator:write": "read keyring-read keyring-rotate keyring-delete snapshot-save",
    "plugin:read": "list",
    "quota:write": "read",
    "variables:read": "list",
}
"""The other capabilities of its block that come with a capability."""

_RULES = {
    "namespace": 'namespace "red" { capabilities = [NAME] }',
    "variables": 'namespace "red" { variables { path "*" { capabilities = [NAME] } } }',
    "kv": 'namespace "red" { kv { path "*" { capabilities = [NAME] } } }',
    "service": 'namespace "red" { service "*" { policy = NAME } }',
    "node_pool": 'node_pool "*" { capabilities = [NAME] }',
}
_IN_NAMESPACE = frozenset(name for name in CAPABILITIES if name.startswith("namespace:"))


def policy_rules(capability):
    """Return a policy that grants one capability, in the namespace red if it has a scope."""
    block, _, name = capability.partition(":")
    is_level = name in ("list", "read", "write")
    default = f"{block} {{ {'policy = NAME' if is_level else 'capabilities = [NAME]'} }}"
    return _RULES.get(block, default).replace("NAME", json.dumps(name))


def weakest_tokens(needs):
    """Return each set of capabilities that meets the rule, and no longer does without any one of them."""
    if needs in (OPEN, ANY):
        return [frozenset()]
    choices = itertools.product(*(sorted(options & CAPABILITIES) for options in _clauses(needs)))
    return [
        token
        for token in dict.fromkeys(map(frozenset, choices))
        if not any(_meets(token - {capability}, needs) for capability in token)
    ]


def insufficient_tokens(needs):
    """Return each weakest token with one capability fewer, and the strongest tokens that miss a part of the rule."""
    if needs in (OPEN, ANY):
        return []
    one_fewer = [token - {name} for token in weakest_tokens(needs) for name in sorted(token)]
    strongest = [
        frozenset(name for name in CAPABILITIES if _granted_by({name}).isdisjoint(options))
        for options in _clauses(needs)
    ]
    return list(dict.fromkeys([*one_fewer, *strongest]))


def _clauses(needs):
    """Return sets of capabilities. A caller needs one from each."""
    clauses = [
        _IN_NAMESPACE if part == "namespace:*" else frozenset(part.split("|"))
        for part in needs.split("&")
    ]
    unknown = frozenset().union(*clauses) - CAPABILITIES - {"management"}
    assert not unknown, f"{needs} names unknown capabilities: {sorted(unknown)}"
    return clauses


def _granted_by(token):
    granted = set(token)
    for capability in token:
        block = capability.partition(":")[0]
        granted.update(f"{block}:{name}" for name in _INCLUDES.get(capability, "").split())
    return granted


def _meets(token, needs):
    return all(_granted_by(token) & options for options in _clauses(needs))
