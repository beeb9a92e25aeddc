"""Find the host's active firewalls, and reconcile their exceptions for tasks. Everything blocks and raises OverlayError."""

import json
import shutil
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from nomadpy.agent.host_firewall import firewalld, iptables, nftables
from nomadpy.agent.host_firewall.access import STATE_FILE, Access, load, owner_id
from nomadpy.agent.host_firewall.tables import FilterTable
from nomadpy.agent.network.plugins import search_path
from nomadpy.agent.overlay.host import OverlayError, run
from nomadpy.runtime.files.presence import exists

_UNSUPPORTED = ("incompatible", "not supported", "does not exist")
"""Errors that mean that the kernel lacks a backend or address family, or that only `nft` can read the table."""


class Ruleset:
    """A snapshot of the host's filter tables, grouped by the program that edits them."""

    def __init__(self) -> None:
        self.iptables: list[FilterTable] = []
        self.nftables: list[FilterTable] = []
        self.firewalld: list[FilterTable] = []
        self.has_legacy_tables = False
        families = [family for family in ("ip", "ip6") if self._read_iptables(family)]
        if _is_installed("nft"):
            self._add(self.nftables, lambda: nftables.read(families))

    @property
    def denies_by_default(self) -> bool:
        """Whether tasks need any exceptions."""
        tables = (*self.iptables, *self.nftables)
        return bool(self.firewalld) or any(table.denying_chains() for table in tables)

    def changes(self, owner: str, access: Access) -> Iterator[tuple[str, Callable[[], None]]]:
        """Yield each firewall whose exceptions differ from `access`, with a function that updates it."""
        if self.denies_by_default:
            access = _without_shared_bridges(access)
        for table in self.iptables:
            if edit := table.plan(owner, iptables.exceptions(table, access)):
                yield table.name, partial(iptables.apply, table, edit)
        for table in self.nftables:
            if edit := table.plan(owner, nftables.exceptions(table, access)):
                yield f"nftables table {table.name}", partial(nftables.apply, table, edit)
        if self.firewalld and (unbound := firewalld.unbound(self.firewalld, access.bridges)):
            yield "firewalld", partial(firewalld.bind, unbound)

    def reconcile(self, owner: str, access: Access) -> list[str]:
        """Update every firewall, even if one fails. Returns the names of those that changed."""
        updated, errors = [], []
        for name, update in self.changes(owner, access):
            try:
                update()
                updated.append(name)
            except OverlayError as error:
                errors.append(f"{name}: {error.message}")
        if errors:
            raise OverlayError("; ".join(errors))
        return updated

    def _read_iptables(self, family: str) -> bool:
        """Read both variants, and return whether the nftables one works."""
        legacy, modern = f"{family}tables-legacy", f"{family}tables-nft"
        # Listing a legacy table would create it.
        names = Path(f"/proc/thread-self/net/{family}_tables_names")
        if exists(names) and "filter" in names.read_text().split() and _is_installed(legacy):
            self.has_legacy_tables = True
            self._add(self.iptables, lambda: [iptables.read(legacy)])
        if not _is_installed(modern) and not _is_installed(legacy):
            modern = f"{family}tables"
        return _is_installed(modern) and self._add(self.iptables, lambda: [iptables.read(modern)])

    def _add(self, group: list[FilterTable], read: Callable[[], list[FilterTable]]) -> bool:
        try:
            tables = read()
        except OverlayError as error:
            if any(reason in error.message for reason in _UNSUPPORTED):
                return False
            raise
        for table in tables:
            is_managed = table.is_firewalld and _is_installed(firewalld.PROGRAM)
            (self.firewalld if is_managed else group).append(table)
        return any(table.base_chains for table in tables)


def remove_exceptions(state_dir: Path) -> bool:
    """Remove the exceptions of the agent with this state directory. Returns whether it had any."""
    if not exists(state_dir / STATE_FILE):
        return False
    ruleset = Ruleset()
    removed = bool(ruleset.reconcile(owner_id(state_dir), Access()))
    if ruleset.firewalld and (access := load(state_dir)):
        removed |= firewalld.unbind(access.bridges)
    (state_dir / STATE_FILE).unlink()
    return removed


def _without_shared_bridges(access: Access) -> Access:
    """Leave out bridges with an uplink, on which other hosts would pass for tasks."""
    shared = {
        link.get("master")
        for link in json.loads(run("ip", "-json", "-details", "link"))
        if link.get("linkinfo", {}).get("info_kind") not in ("veth", "dummy")
    }
    return replace(
        access,
        bridges=tuple(name for name in access.bridges if name not in shared),
        docker_bridges=tuple(name for name in access.docker_bridges if name not in shared),
    )


def _is_installed(program: str) -> bool:
    return shutil.which(program, path=search_path("")) is not None
