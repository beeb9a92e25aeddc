"""Read and edit the operator's nftables tables. Functions that run `nft` block and raise OverlayError."""

import json
from collections.abc import Collection
from typing import Any

from nomadpy.agent.host_firewall.access import DOCKER_BRIDGE, Access
from nomadpy.agent.host_firewall.tables import (
    DENY,
    LOG,
    BaseChain,
    Edit,
    FilterTable,
    Rule,
    checksum,
)
from nomadpy.agent.overlay.host import OverlayError, run
from nomadpy.agent.overlay.membership import BRIDGE, TUNNEL_INTERFACES

_UNCONDITIONAL = {"counter", "log", "limit", "drop", "reject", "jump", "goto"}
_GENERIC_FIELDS = {"l4proto", "nfproto", "pkttype", "protocol", "nexthdr"}
_GENERIC_VALUES = {"tcp", "udp", "ipv4", "ipv6", "host"}


def read(iptables_families: Collection[str]) -> list[FilterTable]:
    """Return the tables that filter input or forwarding, without the chains that iptables manages in these families."""
    try:
        return _read_tables(iptables_families)
    except (LookupError, TypeError, AttributeError) as error:
        raise OverlayError(f"`nft --json` returned an unexpected structure: {error!r}") from error


def _read_tables(iptables_families: Collection[str]) -> list[FilterTable]:
    base_chains: dict[str, list[BaseChain]] = {}
    for chain in _objects(run("nft", "--json", "list", "chains"), "chain"):
        if (
            chain["family"] in ("ip", "ip6", "inet")
            and chain.get("type") == "filter"
            and chain["hook"] in ("input", "forward")
            and not chain["table"].startswith("nomadpy_")
            and not (chain["family"] in iptables_families and _is_iptables(chain))
        ):
            base_chains.setdefault(f"{chain['family']} {chain['table']}", []).append(
                BaseChain(chain["name"], chain["hook"], chain.get("policy") == "drop")
            )
    return [_read_table(name, chains) for name, chains in base_chains.items()]


def _is_iptables(chain: dict[str, Any]) -> bool:
    is_builtin = chain["name"] in ("INPUT", "FORWARD")
    return is_builtin and chain["table"] in ("filter", "mangle", "security")


def _read_table(name: str, base_chains: list[BaseChain]) -> FilterTable:
    listing = run("nft", "--json", "--terse", "list", "table", *name.split())
    rules: dict[str, list[Rule]] = {chain["name"]: [] for chain in _objects(listing, "chain")}
    for rule in _objects(listing, "rule"):
        statements = rule.get("expr") or []
        is_catch_all = all(map(_is_generic, statements))
        rules[rule["chain"]].append(
            Rule(rule["handle"], _target(statements), is_catch_all, rule.get("comment", ""))
        )
    # A reload between the two listings may have removed a chain.
    return FilterTable(name, listing, [c for c in base_chains if c.name in rules], rules)


def _objects(listing: str, kind: str) -> list[dict[str, Any]]:
    try:
        return [entry[kind] for entry in json.loads(listing)["nftables"] if kind in entry]
    except ValueError as error:
        raise OverlayError(f"`nft --json` returned invalid JSON: {error}") from error


def _target(statements: list[Any]) -> str:
    # nft prints a statement that has no JSON form as a string.
    by_kind = {k: v for entry in statements if isinstance(entry, dict) for k, v in entry.items()}
    if jump := by_kind.get("jump") or by_kind.get("goto"):
        return str(jump["target"])
    if by_kind.keys() & {"drop", "reject"}:
        return DENY
    return LOG if by_kind.keys() & {"log", "counter"} else ""


def _is_generic(statement: Any) -> bool:
    match statement:
        case {"match": {"op": "==" | "in", "left": left, "right": right}}:
            values = right.get("set") if isinstance(right, dict) else right
            names = set(map(str, values if isinstance(values, list) else [values]))
            match left:
                case {"ct": {"key": "state"}}:
                    return "new" in names
                case {"meta": {"key": key}} | {"payload": {"field": key}}:
                    return key in _GENERIC_FIELDS and bool(names & _GENERIC_VALUES)
        case {"limit": {"inv": True}}:
            return False  # Flood protection.
        case dict():
            return statement.keys() <= _UNCONDITIONAL
    return False


def exceptions(table: FilterTable, access: Access) -> dict[str, list[str]]:
    """Return the rules for each hook."""
    incoming, forwarded = [], []
    for protocol in ("tcp", "udp"):
        if numbers := ", ".join(access.numbers(protocol)):
            incoming += [
                f'iifname "{bridge}" {protocol} dport {{ {numbers} }} accept'
                for bridge in (*access.bridges, *access.docker_bridges)
            ]
    # Docker's other networks are the operator's, and so is the decision to connect them.
    for bridge in (*access.bridges, *({DOCKER_BRIDGE} & set(access.docker_bridges))):
        forwarded.append(f'iifname "{bridge}" accept')
        forwarded.append(f'oifname "{bridge}" ct state established,related accept')
    if BRIDGE in access.bridges and not table.name.startswith("ip6 "):
        incoming.append(f"iifname {TUNNEL_INTERFACES} icmp type echo-request accept")
        forwarded.append(f'iifname {TUNNEL_INTERFACES} oifname "{BRIDGE}" accept')
        if access.tunneled:
            ports = f"meta l4proto {{ tcp, udp }} th dport {access.tunneled}"
            incoming.append(f"iifname {TUNNEL_INTERFACES} {ports} accept")
            forwarded.append(f"iifname {TUNNEL_INTERFACES} ct status dnat accept")
    return {"input": incoming, "forward": forwarded}


def apply(table: FilterTable, edit: Edit) -> None:
    """Apply the edit atomically."""
    name, script = table.name, []
    for chain, lines in edit.chains.items():
        script += [f"add chain {name} {chain}", f"flush chain {name} {chain}"]
        script += [
            f'add rule {name} {chain} {line} comment "{checksum(line)}"' for line in lines or ()
        ]
    for chain, target, before in edit.new_jumps:
        verb, position = ("add", "") if before is None else ("insert", f"position {before}")
        script.append(f"{verb} rule {name} {chain} {position} jump {target}")
    script += [f"delete rule {name} {chain} handle {rule.handle}" for chain, rule in edit.old_jumps]
    script += [f"delete chain {name} {chain}" for chain, lines in edit.chains.items() if not lines]
    run("nft", "-f", "-", stdin="\n".join([*script, ""]))
