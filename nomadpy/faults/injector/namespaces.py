"""Enter an allocation's network namespace, and change its iptables rules. Functions block, and raise OSError."""

import os
from collections.abc import Mapping, Sequence
from pathlib import Path

from nomadpy.faults.injector.instructions import Link
from nomadpy.faults.injector.iptables_rules import COMMAND_S, program_for
from nomadpy.runtime import libc, programs
from nomadpy.runtime.files.presence import exists


def enter_namespace(path: str, inode: int) -> None:
    """Move this thread into a namespace. `inode` is its identity, because a path with a PID can be reused."""
    with open(path, "rb") as namespace:
        actual = os.fstat(namespace.fileno()).st_ino
        if actual != inode or actual == os.stat("/proc/self/ns/net").st_ino:
            raise OSError(f"{path} is not the allocation's network namespace")
        libc.setns(namespace.fileno(), libc.CLONE_NEWNET)


def ip_versions() -> tuple[int, ...]:
    """Return 4, and also 6 if the namespace has an IPv6 address of global scope."""
    path = Path("/proc/self/net/if_inet6")
    lines = path.read_text().splitlines() if exists(path) else []
    return (4, 6) if any(line.split()[3] == "00" for line in lines) else (4,)


def replace_rules(ip_version: int, tag: str, rules: Mapping[str, Sequence[str]]) -> None:
    """Replace the rules with this tag in each of the tables. A table changes atomically, so no packet slips through."""
    program = program_for(Link(address="::" if ip_version == 6 else ""))
    script = []
    for table, new_rules in rules.items():
        existing = programs.run([program, "-w", "-t", table, "-S"], COMMAND_S).stdout
        changes = [f"-D{line[2:]}" for line in existing.splitlines() if tag in line]
        changes += [f"-I {rule} -m comment --comment {tag}" for rule in new_rules]
        if changes:
            script += [f"*{table}", *changes, "COMMIT\n"]
    if script:
        command = [f"{program}-restore", "-w", "--noflush"]
        programs.run(command, COMMAND_S, stdin="\n".join(script))
