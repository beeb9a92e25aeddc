"""Describe nftables objects, and compute the transaction that turns one ruleset into another. Pure."""

from typing import NamedTuple

TABLE = "nomadpy_policy"
FAMILIES = ("ip", "bridge")

Name = tuple[str, str]
"""A family, and an object's name in that family's table."""


class Chain(NamedTuple):
    """hook: a base chain's type, hook and priority, which never change."""

    rules: list[str]
    hook: str = ""


class Set(NamedTuple):
    """A set or a map. elements: values by key, which are "" in a set."""

    type: str
    elements: dict[str, str]


class Ruleset(NamedTuple):
    """The contents of both tables."""

    chains: dict[Name, Chain]
    sets: dict[Name, Set]


def removal() -> list[str]:
    """Return the commands that delete the tables, whether or not they exist."""
    return [f"{verb} table {family} {TABLE}" for family in FAMILIES for verb in ("add", "delete")]


def replacement(new: Ruleset) -> list[str]:
    """Return the commands that install a ruleset, whatever the kernel has."""
    tables = [f"add table {family} {TABLE}" for family in FAMILIES]
    return [*removal(), *tables, *difference(Ruleset({}, {}), new)]


def difference(old: Ruleset, new: Ruleset) -> list[str]:
    """Return the commands for what changed, ordered so that objects exist while something refers to them."""
    lines = [
        f"add {_kind(nft_set)} {_qualified_name(name)} {{ type {nft_set.type}; }}"
        for name, nft_set in new.sets.items()
        if name not in old.sets
    ]
    lines += [
        f"add chain {_qualified_name(name)}" + (f" {{ type {chain.hook}; }}" if chain.hook else "")
        for name, chain in new.chains.items()
        if name not in old.chains
    ]
    for name, chain in new.chains.items():
        if chain != old.chains.get(name):
            lines += [f"flush chain {_qualified_name(name)}"] if name in old.chains else []
            lines += [f"add rule {_qualified_name(name)} {rule}" for rule in chain.rules]
    for name, nft_set in new.sets.items():
        if nft_set != old.sets.get(name):
            lines += _element_changes(
                name, old.sets.get(name, Set("", {})).elements, nft_set.elements
            )
    unused = [name for name in old.chains if name not in new.chains]
    lines += [
        f"{verb} chain {_qualified_name(name)}" for verb in ("flush", "delete") for name in unused
    ]
    lines += [
        f"delete {_kind(nft_set)} {_qualified_name(name)}"
        for name, nft_set in old.sets.items()
        if name not in new.sets
    ]
    return lines


def _element_changes(name: Name, old: dict[str, str], new: dict[str, str]) -> list[str]:
    removed = [key for key, value in old.items() if new.get(key) != value]
    added = [
        f"{key} : {value}" if value else key for key, value in new.items() if old.get(key) != value
    ]
    return [
        f"{verb} element {_qualified_name(name)} {{ {', '.join(elements)} }}"
        for verb, elements in (("delete", removed), ("add", added))
        if elements
    ]


def _kind(nft_set: Set) -> str:
    return "map" if " : " in nft_set.type else "set"


def _qualified_name(name: Name) -> str:
    return f"{name[0]} {TABLE} {name[1]}"
