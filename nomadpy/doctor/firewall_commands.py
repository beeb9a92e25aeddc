"""Build the commands that open ports in ufw, firewalld, nftables and iptables."""

import contextlib
import re
import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

NFTABLES_FILES = ("/etc/nftables.conf", "/etc/sysconfig/nftables.conf")


class PortRange(NamedTuple):
    """Ports from `first` to `last`. source: the addresses to allow, or "" for all."""

    protocol: str
    first: int
    last: int
    source: str = ""

    def text(self, separator: str = "-") -> str:
        """Return the port, or both ends of the range."""
        return separator.join(map(str, sorted({self.first, self.last})))


def ufw(ports: Sequence[PortRange]) -> list[str]:
    """The rules are permanent."""
    return [
        f"ufw allow proto {port.protocol} from {port.source} to any port {port.text(':')}"
        if port.source
        else f"ufw allow {port.text(':')}/{port.protocol}"
        for port in ports
    ]


def firewalld(zone: str, ports: Sequence[PortRange]) -> list[str]:
    """The rules are permanent. They are applied without a reload, which would interrupt task traffic."""
    flags = [
        f"--add-rich-rule='rule family={'ipv6' if ':' in port.source else 'ipv4'} source address={port.source} "
        f"port port={port.text()} protocol={port.protocol} accept'"
        if port.source
        else f"--add-port={port.text()}/{port.protocol}"
        for port in ports
    ]
    add = f"firewall-cmd --zone={shlex.quote(zone)} {' '.join(flags)}"
    return [add, f"{add} --permanent"]


def iptables(program: str, ports: Sequence[PortRange]) -> list[str]:
    """The rules last until the next reload."""
    return [
        f"{program} -I INPUT {f'-s {port.source} ' if port.source else ''}"
        f"-p {port.protocol} --dport {port.text(':')} -j ACCEPT"
        for port in ports
    ]


def nftables_matches(ports: Sequence[PortRange]) -> list[str]:
    """Return one match for each protocol and source."""
    groups: dict[str, list[str]] = {}
    for port in ports:
        groups.setdefault(nftables_source(port.source) + port.protocol, []).append(port.text())
    return [f"{prefix} dport {{ {', '.join(texts)} }}" for prefix, texts in groups.items()]


def nftables_source(source: str) -> str:
    """Return the prefix that limits a match to a source."""
    return f"{'ip6' if ':' in source else 'ip'} saddr {source} " if source else ""


def nftables(table: str, chain: str, matches: Sequence[str]) -> list[str]:
    """The rules are permanent if the system's configuration file declares the chain.

    They are applied without a reload, which would also flush Docker's rules.
    """
    script = shlex.quote("; ".join(f"insert rule {table} {chain} {m} accept" for m in matches))
    declaration = rf"^table {re.escape(table)}\s*\{{.*^\s*chain {re.escape(chain)}\s*\{{"
    for path in NFTABLES_FILES:
        with contextlib.suppress(OSError):
            text = Path(path).read_text(errors="replace")
            if re.search(declaration, text, re.MULTILINE | re.DOTALL):
                newline = [] if text.endswith("\n") else [f"echo >> {path}"]
                return [*newline, f"echo {script} | tee -a {path} | nft -f -"]
    return [f"nft {script}"]


def are_permanent(commands: Sequence[str]) -> bool:
    """Whether the rules of these commands survive a reboot."""
    return not any(command.startswith(("nft ", "iptables", "ip6tables")) for command in commands)
