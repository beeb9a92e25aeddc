"""Maintain a bridge's firewall rules, and detect which `iptables` variant works on the host. All functions block.

CNI plugins manage per-allocation rules. Each bridge needs two more, shared by all its users, including other
agents:

| Table | Rule | Why |
|---|---|---|
| filter | accept connections to tasks | Docker drops forwarded traffic by default, including traffic to mapped ports |
| nat | masquerade traffic from tasks to other networks | replies need a route back |
"""

import fcntl
import os
import shlex
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

from nomadpy.agent.network.chains import ADMIN_CHAIN
from nomadpy.agent.network.plugins import PluginError, PluginTimeoutError, search_path
from nomadpy.runtime.programs import run

VARIANTS = ("iptables", "iptables-nft", "iptables-legacy")
_PROGRAMS = ("iptables", "ip6tables", "iptables-save", "ip6tables-save", "iptables-restore")
_TIMEOUT_S = 20.0
# Jumps into the chains of the plugins, on which the rules of every allocation depend.
_SHARED = (
    "-j CNI-FORWARD",
    f"-j {ADMIN_CHAIN}",
    "-j CNI-HOSTPORT-DNAT",
    "-j CNI-HOSTPORT-MASQ",
)

# Chains that are unused once empty, each with its supporting chains. The second jumps to the first.
_SHARED_CHAINS = {
    ADMIN_CHAIN: (),
    "CNI-FORWARD": (),
    "CNI-HOSTPORT-DNAT": ("CNI-HOSTPORT-SETMARK", "CNI-HOSTPORT-MASQ"),
}


class Diversion(NamedTuple):
    """Redirects task traffic bound for an IPv4 CIDR block to a loopback port. port: 0 for all."""

    network: str
    protocol: str
    port: int
    to: int


class Firewall:
    """The host's firewall. folder: holds the lock file and the chosen iptables variant."""

    def __init__(self, folder: str) -> None:
        self._directory = folder
        self._programs = ""

    def choose(self, variant: str) -> str:
        """Select one of VARIANTS. Returns a directory in which it is named `iptables`, or "" if that is already its name."""
        self._programs = ""
        if variant != VARIANTS[0]:
            directory = os.path.join(self._directory, variant)
            os.makedirs(directory, exist_ok=True)
            suffix = variant.removeprefix(VARIANTS[0])
            for name in _PROGRAMS:
                base, dash, rest = name.partition("-")
                target = shutil.which(f"{base}{suffix}{dash}{rest}", path=search_path(""))
                link = os.path.join(directory, name)
                if target and not os.path.lexists(link):
                    os.symlink(target, link)
            self._programs = directory
        return self._programs

    def open_bridge(
        self, name: str, subnets: list[str], *, inside: str = "", routed: str = ""
    ) -> None:
        """Ensure that each of a bridge's rules exists once. Raises PluginError.

        inside: a namespace to use as the host's. routed: a range that sees the tasks' own addresses.
        """
        outside = ["!", "-d", routed] if routed else ["!", "-o", name]
        with self._locked():
            for subnet in subnets:
                program = "ip6tables" if ":" in subnet else "iptables"
                self._run([program, "-w", "-N", ADMIN_CHAIN], inside, may_fail=True)
                comment = ["-m", "comment", "--comment", f"nomadpy bridge {name}"]
                accepted = [["-o", name, "-d", subnet]]
                if routed:
                    # Otherwise each packet passes the plugin's rules for every allocation.
                    accepted.append(["-i", name, "-s", subnet, "-d", routed])
                for table, chain, rule in (
                    *(
                        ("filter", ADMIN_CHAIN, [*match, *comment, "-j", "ACCEPT"])
                        for match in accepted
                    ),
                    (
                        "nat",
                        "POSTROUTING",
                        ["-s", subnet, *outside, *comment, "-j", "MASQUERADE"],
                    ),
                ):
                    check_command = [program, "-w", "-t", table, "-C", chain, *rule]
                    if self._run(check_command, inside, may_fail=True) is None:
                        self._run([program, "-w", "-t", table, "-A", chain, *rule], inside)

    def close_bridge(self, name: str) -> int:
        """Delete a bridge's rules, and the plugins' shared chains that no network uses. Raises PluginError.

        Returns the number of deleted rules.
        """
        deleted = 0
        with self._locked():
            for program in ("iptables", "ip6tables"):
                for table in ("filter", "nat"):
                    deleted += self._clear([program, "-w", "-t", table], f"nomadpy bridge {name}")
        return deleted

    def _clear(self, command: list[str], comment: str) -> int:
        def listed() -> list[list[str]]:
            lines = self._run([*command, "-S"], "", may_fail=True) or ""
            return [shlex.split(line) for line in lines.splitlines()]

        def delete(rules: list[list[str]]) -> int:
            for rule in rules:
                self._run([*command, "-D", *rule[1:]], "")
            return len(rules)

        deleted = delete([rule for rule in listed() if comment in rule])
        for chain, helpers in _SHARED_CHAINS.items():
            rules = listed()
            if ["-N", chain] not in rules or any(rule[:2] == ["-A", chain] for rule in rules):
                continue
            unused = [name for name in (chain, *helpers) if ["-N", name] in rules]
            deleted += delete(
                [r for r in rules if r[0] == "-A" and (r[1] in unused or r[-1] in unused)]
            )
            for unused_chain in unused:
                self._run([*command, "-X", unused_chain], "")
        return deleted

    def guard(self, inside: str, ports: list[tuple[str, int]], *, v6: bool) -> None:
        """Reject connections from outside a namespace to these (protocol, port) pairs. Raises PluginError."""
        for program in ("iptables", "ip6tables"):
            # A kernel without IPv6 has nothing to reject.
            may_fail = program == "ip6tables" and not v6
            for protocol, port in ports:
                rule = ["!", "-i", "lo", "-p", protocol, "--dport", str(port), "-j", "REJECT"]
                if protocol == "tcp":
                    rule += ["--reject-with", "tcp-reset"]
                if self._run([program, "-w", "-C", "INPUT", *rule], inside, may_fail=True) is None:
                    self._run([program, "-w", "-A", "INPUT", *rule], inside, may_fail=may_fail)

    def redirect(self, inside: str, ports: list[tuple[str, int, int]]) -> None:
        """Within a namespace, redirect connections for an address and port to another port. Raises PluginError."""
        present = self._run(["iptables", "-w", "-t", "nat", "-S", "OUTPUT"], inside) or ""
        for address, port, target in ports:
            if f"--to-destination {address}:{target}\n" not in present:
                rule = ["-d", address, "-p", "tcp", "--dport", str(port), "-j", "DNAT"]
                rule += ["--to-destination", f"{address}:{target}"]
                self._run(["iptables", "-w", "-t", "nat", "-A", "OUTPUT", *rule], inside)

    def alias_ports(self, inside: str, aliases: list[tuple[str, int, int]]) -> None:
        """Redirect a namespace's incoming connections, by protocol, port and target port. Raises PluginError."""
        nat = ["iptables", "-w", "-t", "nat"]
        present = (self._run([*nat, "-S", "PREROUTING"], inside) or "").splitlines()
        for protocol, port, target in aliases:
            rule = f"-A PREROUTING -p {protocol} -m {protocol} --dport {port} -j DNAT --to-destination :{target}"
            if rule not in present:
                self._run([*nat, *rule.split()], inside)

    def redirect_to_loopback(self, inside: str, addresses: list[str], port: int, to: int) -> None:
        """Within a namespace, send connections for these IPv4 addresses to a port on 127.0.0.1. Raises PluginError."""
        present = self._run(["iptables", "-w", "-t", "nat", "-S", "OUTPUT"], inside) or ""
        rule = f"-p tcp -m tcp --dport {port} -j DNAT --to-destination 127.0.0.1:{to}"
        if missing := [
            address for address in addresses if f"-d {address}/32 {rule}" not in present
        ]:
            append = ["iptables", "-w", "-t", "nat", "-A", "OUTPUT", "-d", ",".join(missing)]
            self._run([*append, *rule.split()], inside)

    def divert(self, inside: str, purpose: str, rules: list[Diversion]) -> None:
        """Within a namespace, replace the diversions that were set for one purpose. Raises PluginError."""
        nat = ["iptables", "-w", "-t", "nat"]
        listed = (self._run([*nat, "-S", "OUTPUT"], inside) or "").splitlines()
        present = [line for line in listed if f"--comment {purpose} " in line]
        desired = [
            f"-A OUTPUT -d {diversion.network} -p {diversion.protocol} "
            + (f"-m {diversion.protocol} --dport {diversion.port} " if diversion.port else "")
            + f"-m comment --comment {purpose} -j DNAT --to-destination 127.0.0.1:{diversion.to}"
            for diversion in rules
        ]
        changes = [line for line in desired if line not in present]
        changes += [line.replace("-A", "-D", 1) for line in present if line not in desired]
        if changes:
            script = "\n".join(["*nat", *changes, "COMMIT", ""])
            self._run(["iptables-restore", "-w", "--noflush"], inside, stdin=script)

    def rules(self) -> frozenset[str]:
        """Return all of the host's rules. Raises PluginError."""
        lines: list[str] = []
        for program in ("iptables-save", "ip6tables-save"):
            # A kernel without IPv6 has no rules for it.
            output = self._run([program], "", may_fail=program != "iptables-save")
            lines += (output or "").splitlines()
        return frozenset(line for line in lines if line.startswith("-A "))

    def _run(
        self, command: list[str], inside: str, *, may_fail: bool = False, stdin: str = ""
    ) -> str | None:
        """Return the command's output, or None if it failed and `may_fail` is set."""
        program = shutil.which(command[0], path=search_path(self._programs))
        if program is None:
            if may_fail:
                return None
            raise PluginError(f"{command[0]} is not installed; bridge networking requires it")
        argv = [program, *command[1:]]
        if inside:
            argv = ["nsenter", f"--net={inside}", *argv]
        done = run(
            argv,
            _TIMEOUT_S,
            PluginError,
            timeout_error=PluginTimeoutError,
            check=not may_fail,
            stdin=stdin,
        )
        return None if done.returncode else done.stdout

    @contextmanager
    def _locked(self) -> Iterator[None]:
        """Keep other agents on this host from racing between checking for a rule and adding it."""
        os.makedirs(self._directory, exist_ok=True)
        with open(os.path.join(self._directory, "firewall.lock"), "w", encoding="ascii") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            yield


def belonging(rules: frozenset[str], container: str, addresses: list[str]) -> frozenset[str]:
    """Return the rules that an allocation depends on: those that name it or its addresses, and the jumps to them."""
    marks = [container, *(f" {address}/" for address in addresses), *_SHARED]
    marks += [f"--to-destination {address}:" for address in addresses]
    return frozenset(rule for mark in marks for rule in rules if mark in rule)
