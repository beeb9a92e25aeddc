"""Read and edit the iptables INPUT chain, which ufw also uses. Functions that run iptables block and raise OverlayError.

Forwarding needs nothing here: Docker and the CNI firewall plugin insert their own rules at the top of FORWARD.
"""

import re

from nomadpy.agent.host_firewall.access import Access
from nomadpy.agent.host_firewall.tables import (
    DENY,
    LOG,
    BaseChain,
    Edit,
    FilterTable,
    Rule,
    checksum,
)
from nomadpy.agent.overlay.host import run
from nomadpy.agent.overlay.membership import BRIDGE, VXLAN, WIREGUARD

_MULTIPORT_LIMIT = 15
_TARGETS = {"DROP": DENY, "REJECT": DENY, "LOG": LOG, "NFLOG": LOG}
_COMMENT = re.compile(r' -m comment --comment ("(?:\\.|[^"\\])*"|\S+)')
_TARGET = re.compile(r" -[jg] (\S+)")
_CATCH_ALL = re.compile(
    r"-A \S+( -p (tcp|udp)| -m \w+| --limit(-burst)? \S+| --(ct)?state \S*NEW\S*)* -[jg] "
)


def read(program: str) -> FilterTable:
    """Return the filter table of one iptables variant."""
    return parse(program, run(program, "-w", "-S"))


def parse(program: str, listing: str) -> FilterTable:
    """Parse the output of `iptables -S`."""
    table = FilterTable(program, listing)
    for line in listing.split("\n"):
        match line.split():
            case ["-P", "INPUT", policy]:
                table.base_chains.append(BaseChain("INPUT", "input", policy == "DROP"))
                table.rules["INPUT"] = []
            case ["-N", chain]:
                table.rules[chain] = []
            case ["-A", chain, *_] if chain in table.rules:
                comment, text = _COMMENT.search(line), _COMMENT.sub("", line)
                target = _TARGET.search(text)
                table.rules[chain].append(
                    Rule(
                        handle=len(table.rules[chain]) + 1,
                        target=_TARGETS.get(target[1], target[1]) if target else "",
                        is_catch_all=bool(_CATCH_ALL.match(text)),
                        comment=comment[1].strip('"') if comment else "",
                    )
                )
    return table


def exceptions(table: FilterTable, access: Access) -> dict[str, list[str]]:
    """Return the matches to accept for each hook."""
    matches = []
    for protocol in ("tcp", "udp"):
        numbers = access.numbers(protocol)
        for start in range(0, len(numbers), _MULTIPORT_LIMIT):
            ports = ",".join(numbers[start : start + _MULTIPORT_LIMIT])
            matches += [
                f"-i {bridge} -p {protocol} -m multiport --dports {ports}"
                for bridge in (*access.bridges, *access.docker_bridges)
            ]
    if BRIDGE in access.bridges and not table.name.startswith("ip6"):
        matches += [f"-i {name} -p icmp --icmp-type echo-request" for name in (WIREGUARD, VXLAN)]
        matches += [
            f"-i {name} -p {protocol} --dport {access.tunneled.replace('-', ':')}"
            for name in (WIREGUARD, VXLAN)
            for protocol in ("tcp", "udp")
            if access.tunneled
        ]
    return {"input": matches}


def apply(table: FilterTable, edit: Edit) -> None:
    """Apply the edit atomically."""
    script = ["*filter"]
    for chain, lines in edit.chains.items():
        script.append(f":{chain} - [0:0]")
        script += [
            f"-A {chain} {line} -m comment --comment {checksum(line)} -j ACCEPT"
            for line in lines or ()
        ]
    script += [f"-D {chain} -j {rule.target}" for chain, rule in edit.old_jumps]
    for chain, target, before in edit.new_jumps:
        if before is None:
            script.append(f"-A {chain} -j {target}")
        else:
            deleted = sum(rule.handle < before for _, rule in edit.old_jumps)
            script.append(f"-I {chain} {before - deleted} -j {target}")
    script += [f"-X {chain}" for chain, lines in edit.chains.items() if not lines]
    run(f"{table.name}-restore", "-w", "--noflush", stdin="\n".join([*script, "COMMIT", ""]))
