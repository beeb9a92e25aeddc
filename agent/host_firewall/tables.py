"""Model nftables and iptables filter tables, and find where a chain starts to deny by default. Pure."""

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

CHAIN_PREFIX = "nomadpy-"
DENY, LOG = "<deny>", "<log>"
_UFW_LOGGING = ("ufw-after-logging-input", "ufw6-after-logging-input")
"""ufw logs every packet that reaches these chains as blocked."""


class Rule(NamedTuple):
    """handle: the nftables handle or iptables rule number. target: DENY, LOG, a chain, or "".

    is_catch_all: whether it matches new connections regardless of their interface, address and port.
    """

    handle: int
    target: str
    is_catch_all: bool
    comment: str = ""


class BaseChain(NamedTuple):
    """A chain on the "input" or "forward" hook."""

    name: str
    hook: str
    has_drop_policy: bool


class Jump(NamedTuple):
    """A jump to add to `chain`, before the rule with the handle `before`, or at the end if that is None."""

    chain: str
    target: str
    before: int | None


@dataclass
class Edit:
    """One transaction on a table. chains: new contents by name, with None to delete the chain."""

    chains: dict[str, list[str] | None] = field(default_factory=dict)
    new_jumps: list[Jump] = field(default_factory=list)
    old_jumps: list[tuple[str, Rule]] = field(default_factory=list)

    def __bool__(self) -> bool:
        return bool(self.chains or self.new_jumps or self.old_jumps)


@dataclass
class FilterTable:
    """name: the nftables family and name, or the iptables program. listing: the text that it was parsed from."""

    name: str
    listing: str
    base_chains: list[BaseChain] = field(default_factory=list)
    rules: dict[str, list[Rule]] = field(default_factory=dict)

    @property
    def is_firewalld(self) -> bool:
        """Whether firewalld created it, with either of its backends."""
        return self.name.startswith("inet firewalld") or "INPUT_direct" in self.rules

    def denying_chains(self, hook: str = "") -> list[BaseChain]:
        """Return the base chains that deny by default, optionally only those of one hook."""
        return [
            chain
            for chain in self.base_chains
            if hook in ("", chain.hook)
            and (chain.has_drop_policy or self._default_action(chain.name) == DENY)
        ]

    def plan(self, owner: str, exceptions: dict[str, list[str]]) -> Edit:
        """Return the edit that gives each denying chain the exceptions for its hook, and removes all others."""
        edit = Edit()
        for hook in ("input", "forward"):
            target, lines = f"{CHAIN_PREFIX}{hook}-{owner}", exceptions.get(hook, [])
            denying = self.denying_chains(hook) if lines else []
            comments = [rule.comment for rule in self.rules.get(target, [])]
            if denying and comments != [checksum(line) for line in lines]:
                edit.chains[target] = lines
            elif not denying and target in self.rules:
                edit.chains[target] = None
            for chain in self.base_chains:
                rules = self.rules[chain.name]
                if chain in denying:
                    tail = rules[self._default_position(rules) :]
                    if _starts_with_jump(tail, target):
                        continue
                    edit.new_jumps.append(
                        Jump(chain.name, target, tail[0].handle if tail else None)
                    )
                edit.old_jumps += [(chain.name, rule) for rule in rules if rule.target == target]
        return edit

    def _default_position(self, rules: Sequence[Rule]) -> int:
        """Return the index after the operator's specific rules, which keep precedence, and before denials are logged."""
        actions = [DENY if rule.target in _UFW_LOGGING else self._action(rule) for rule in rules]
        position = actions.index(DENY) if DENY in actions else len(rules)
        while position and (
            actions[position - 1] == LOG or rules[position - 1].target.startswith(CHAIN_PREFIX)
        ):
            position -= 1
        return position

    def _action(self, rule: Rule) -> str:
        if not rule.is_catch_all:
            return ""
        # The kernel rejects loops between chains, so the recursion ends.
        return self._default_action(rule.target) if rule.target in self.rules else rule.target

    def _default_action(self, chain: str) -> str:
        return DENY if any(self._action(rule) == DENY for rule in self.rules[chain]) else ""


def _starts_with_jump(rules: Sequence[Rule], target: str) -> bool:
    """Whether only other agents' jumps precede the jump to `target`."""
    for rule in rules:
        if rule.target == target or not rule.target.startswith(CHAIN_PREFIX):
            return rule.target == target
    return False


def checksum(line: str) -> str:
    """Return the comment that identifies a rule, because listings do not preserve its spelling."""
    return f"{CHAIN_PREFIX}{hashlib.sha256(line.encode()).hexdigest()[:8]}"
