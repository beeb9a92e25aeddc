"""Set up, repair and tear down an allocation's network namespace. All functions block.

    <run_dir>/<allocation>/netns                 the namespace
    <run_dir>/<allocation>/{hosts,resolv.conf}   mounted in its tasks
    <run_dir>/<allocation>/lock                  held while a plugin runs, even if its agent has died
    <run_dir>/<allocation>/record                teardown details, for an agent that has lost its local state

The caller stores the attachment record and saves it before each step. The record is enough to undo the step, even
after a reboot.
"""

import fcntl
import os
import shutil
import socket
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import msgspec
import psutil

from nomadpy.agent.network import chains, namespaces
from nomadpy.agent.network.firewall import Diversion, Firewall, belonging
from nomadpy.agent.network.leases import remove_empty_leases
from nomadpy.agent.network.namespaces import NamespaceError
from nomadpy.agent.network.plugins import (
    TIMEOUT_S,
    Attachment,
    PluginError,
    Plugins,
    PluginTimeoutError,
    search_path,
)
from nomadpy.runtime import logs, programs
from nomadpy.runtime.clock import Clock

log = logs.get(__name__)

RULES_AGE_S = 10.0
_LOCK_POLL_S = 0.05
_RECORD = "record"


class Record(msgspec.Struct, frozen=True, kw_only=True):
    """A namespace and its network attachment. It is persisted, so new fields need defaults.

    container: the allocation ID. isolated: False if there are only files, for tasks on the host network. chain:
    None for a namespace without a network. runtime: CNI capability arguments. result: from the last plugin that
    succeeded. bridge: the managed bridge interface, or "" for the operator's networks. name_server: the node's DNS
    server in the tasks' resolv.conf, or "" for the host's. routed: the cluster network's range, or "" on a local bridge.
    """

    container: str
    isolated: bool = True
    chain: dict[str, Any] | None = None
    runtime: dict[str, Any] = {}
    arguments: dict[str, str] = {}
    result: dict[str, Any] | None = None
    bridge: str = ""
    subnets: list[str] = []
    name_server: str = ""
    diverts_dns: bool = False
    routed: str = ""


class AllocNetworks:
    """The namespaces below `run_dir`."""

    def __init__(self, run_dir: str, plugins: Plugins, firewall: Firewall, clock: Clock) -> None:
        self._run_dir = run_dir
        self._clock = clock
        self._rules: tuple[float, frozenset[str]] = (-RULES_AGE_S, frozenset())
        self._plugins = plugins
        self._firewall = firewall
        # The expected host state for each container; see `is_whole`.
        self._expected: dict[str, tuple[frozenset[str], int]] = {}
        self._removing: set[str] = set()
        self._swept_bridges: set[str] = set()
        self._has_warned_of_flows = False

    def folder(self, container: str) -> str:
        """Return the directory that holds an allocation's network files."""
        return os.path.join(self._run_dir, container)

    def namespace(self, container: str) -> str:
        """Return the path of an allocation's network namespace."""
        return os.path.join(self.folder(container), "netns")

    def write(self, container: str, name: str, text: str) -> str:
        """Write a file for the tasks and return its path. It is updated in place, since it may be mounted. Raises OSError."""
        path = os.path.join(self.folder(container), name)
        with open(path, "a+", encoding="utf-8") as file:
            file.seek(0)
            if file.read() != text:
                file.truncate(0)
                file.write(text)
        os.chmod(path, 0o644)
        return path

    def note(self, record: Record) -> None:
        """Store a copy of the record next to the namespace; see `noted`. Raises OSError."""
        os.makedirs(self.folder(record.container), exist_ok=True)
        path = os.path.join(self.folder(record.container), _RECORD)
        with open(f"{path}.new", "wb") as file:
            file.write(msgspec.json.encode(record))
        os.rename(f"{path}.new", path)

    def noted(self, container: str) -> Record | None:
        """Load the record of a namespace that is missing from the agent's database, or return None."""
        try:
            with open(os.path.join(self.folder(container), _RECORD), "rb") as file:
                return msgspec.json.decode(file.read(), type=Record)
        except OSError, msgspec.DecodeError:
            return None

    def create(self, record: Record) -> None:
        """Create the namespace. Raises NamespaceError."""
        with self._locked(record.container):
            self._removing.discard(record.container)
            if record.isolated:
                namespaces.create(self.namespace(record.container))

    def exists(self, record: Record) -> bool:
        """Whether the namespace exists. A reboot removes it."""
        if not record.isolated:
            return os.path.isdir(self.folder(record.container))
        return namespaces.exists(self.namespace(record.container))

    def steps(self, record: Record) -> int:
        """How many plugins the chain has."""
        return len(record.chain["plugins"]) if record.chain else 0

    def add(self, record: Record, step: int) -> Record:
        """Run one plugin; returns the record with its result. Raises PluginError."""
        if step == 0 and record.bridge:
            self._firewall.open_bridge(record.bridge, record.subnets, routed=record.routed)
            if record.chain and record.bridge not in self._swept_bridges:
                remove_empty_leases(record.chain)
                self._swept_bridges.add(record.bridge)
        result = self._call("ADD", record, step)
        return msgspec.structs.replace(record, result=result or record.result)

    def add_at(self, record: Record, address: str) -> Record:
        """Run the first plugin, and request an address. If that is unavailable, any other is used. Raises PluginError."""
        requesting = msgspec.structs.replace(record, arguments={**record.arguments, "IP": address})
        try:
            return msgspec.structs.replace(self.add(requesting, 0), arguments=record.arguments)
        except PluginError as error:
            log.info("cannot reuse address", alloc_id=record.container, error=error.message)
        self._call("DEL", record, 0)
        return self.add(record, 0)

    def guard(self, record: Record, ports: list[tuple[str, int]]) -> None:
        """Block connections to these ports from outside the allocation's namespace. Raises PluginError."""
        if ports:
            v6 = any(":" in address for address in addresses(record))
            self._firewall.guard(self.namespace(record.container), ports, v6=v6)

    def redirect(self, record: Record, ports: list[tuple[str, int, int]]) -> None:
        """See Firewall.redirect, for the namespace of an allocation. Raises PluginError."""
        if ports:
            self._firewall.redirect(self.namespace(record.container), ports)

    def alias_ports(self, record: Record, aliases: list[tuple[str, int, int]]) -> None:
        """See Firewall.alias_ports, for the namespace of an allocation. Raises PluginError."""
        self._firewall.alias_ports(self.namespace(record.container), aliases)

    def redirect_to_loopback(
        self, record: Record, addresses: list[str], port: int, to: int
    ) -> None:
        """See Firewall.redirect_to_loopback, for the namespace of an allocation. Raises PluginError."""
        self._firewall.redirect_to_loopback(self.namespace(record.container), addresses, port, to)

    def divert(self, record: Record, purpose: str, rules: list[Diversion]) -> None:
        """See Firewall.divert, for the namespace of an allocation. Raises PluginError."""
        self._firewall.divert(self.namespace(record.container), purpose, rules)

    def remove(self, record: Record) -> None:
        """Tear down the network, even if setup was incomplete. Raises PluginError or NamespaceError if anything remains."""
        self._removing.add(record.container)
        self._expected.pop(record.container, None)
        failures = self._disconnect(record)
        if record.runtime.get("portMappings"):
            self._forget_udp_flows(record)
        with self._locked(record.container):
            namespaces.remove(self.namespace(record.container))
            self._removing.discard(record.container)
            if not failures:
                try:
                    shutil.rmtree(self.folder(record.container))
                except OSError as error:
                    failures.append(f"cannot remove the network's files: {error}")
        if failures:
            raise PluginError("; ".join(failures))

    # -- repair ------------------------------------------------------------------------------------

    def mend(self, record: Record) -> Record:
        """Run the plugins' CHECK and redo anything missing. Connections survive if only firewall rules were lost.

        Raises PluginError if the repair fails.
        """
        if record.chain and not chains.can_check(record.chain):
            return record
        if record.bridge:
            self._firewall.open_bridge(record.bridge, record.subnets, routed=record.routed)
        record = _with_current_macs(record)
        for step in range(self.steps(record)):
            try:
                self._call("CHECK", record, step)
            except PluginTimeoutError as error:
                # Rebuilding would cut the connections of a network that is probably intact.
                log.warning(
                    "network check timed out", alloc_id=record.container, error=error.message
                )
                if record.container in self._expected:
                    # `is_whole` reported damage; the caller's next check retries.
                    raise
            except PluginError as error:
                self._require_present(record)
                if step == 0:
                    log.warning(
                        "allocation network recreated",
                        alloc_id=record.container,
                        error=error.message,
                    )
                    record = self._reconnect(record)
                    break
                # Plugins after the first add their rules idempotently. Some report missing IPv6 rules where there is no
                # IPv6.
                self._call("ADD", record, step)
        self.expect(record)
        return record

    def expect(self, record: Record) -> None:
        """Record the state that `is_whole` should expect. Raises PluginError."""
        if record.bridge:
            rules = belonging(self._firewall.rules(), record.container, addresses(record))
            self._expected[record.container] = (rules, _index(record.bridge))

    def is_whole(self, record: Record, rules: frozenset[str]) -> bool:
        """Cheaply check that nothing was removed since `expect`. rules: the host's current firewall rules."""
        if record.container not in self._expected:
            return True
        expected, index = self._expected[record.container]
        interfaces = (record.result or {}).get("interfaces") or []
        return (
            expected <= rules
            and index == _index(record.bridge)
            and all(
                _index(interface["name"])
                for interface in interfaces
                if not interface.get("sandbox")
            )
        )

    def rules(self) -> frozenset[str]:
        """Return the host's firewall rules, cached for up to RULES_AGE_S. Raises PluginError."""
        read, known = self._rules
        now = self._clock.monotonic()
        if now - read >= RULES_AGE_S:
            known = self._firewall.rules()
            self._rules = (now, known)
        return known

    def forget_rules(self) -> None:
        """Make the next `rules` call read them again."""
        self._rules = (-RULES_AGE_S, frozenset())

    def _reconnect(self, record: Record) -> Record:
        """Reconnect the namespace, with the same address if the plugin supports that."""
        if failures := self._disconnect(record):
            log.warning(
                "failed to remove allocation network",
                alloc_id=record.container,
                error="; ".join(failures),
            )
        desired = addresses(record)
        fresh = msgspec.structs.replace(
            record, result=None, arguments={**record.arguments, "IP": desired[0]} if desired else {}
        )
        for step in range(self.steps(record)):
            fresh = self.add(fresh, step)
        return msgspec.structs.replace(fresh, arguments=record.arguments)

    # -- internals ---------------------------------------------------------------------------------

    def _disconnect(self, record: Record) -> list[str]:
        """Undo each plugin in reverse order, and return their errors."""
        failures: list[str] = []
        for step in reversed(range(self.steps(record))):
            try:
                self._call("DEL", record, step)
            except PluginError as error:
                failures.append(error.message)
        return failures

    def _forget_udp_flows(self, record: Record) -> None:
        """A client that keeps sending would stay on the removed address, even once a host process has the port.

        The portmap plugin deletes such conntrack entries only when it maps the port again.
        """
        program = shutil.which("conntrack", path=search_path("")) or "conntrack"
        for address in addresses(record):
            try:
                programs.run([program, "-D", "-p", "udp", "--reply-src", address], TIMEOUT_S)
            except OSError as error:
                # It also fails when nothing matches.
                if "0 flow entries" not in str(error) and not self._has_warned_of_flows:
                    self._has_warned_of_flows = True
                    log.warning("UDP flows may stay on stopped instances", error=str(error))

    def _call(self, command: str, record: Record, step: int) -> dict[str, Any]:
        assert record.chain is not None
        plugin = record.chain["plugins"][step]
        config = chains.plugin_input(record.chain, plugin, record.runtime, record.result)
        path = self.namespace(record.container)
        attachment = Attachment(
            container=record.container,
            namespace=path if namespaces.exists(path) else "",
            arguments=record.arguments,
        )
        if command != "DEL":
            self._require_present(record)
        with self._locked(record.container) as lock:
            if command == "ADD":
                # The removal may have begun while this waited for the lock.
                self._require_present(record)
            return self._plugins.call(command, config, attachment, held=[lock])

    def _require_present(self, record: Record) -> None:
        """Raise PluginError once teardown has begun, because a canceled hook's thread keeps running and would leak rules."""
        if record.container in self._removing or not self.exists(record):
            raise PluginError("the allocation's network namespace was removed")

    @contextmanager
    def _locked(self, container: str) -> Iterator[int]:
        """Wait for a plugin that an earlier agent process has left behind."""
        os.makedirs(self.folder(container), exist_ok=True)
        path = os.path.join(self.folder(container), "lock")
        with open(path, "w", encoding="ascii") as file:
            for _ in range(int(TIMEOUT_S / _LOCK_POLL_S)):
                try:
                    fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    break
                except BlockingIOError:
                    time.sleep(_LOCK_POLL_S)  # noqa: TID251 - in a thread
            else:
                raise PluginError(f"{path} is locked by a CNI plugin that has not exited")
            yield file.fileno()


def addresses(record: Record) -> list[str]:
    """Return the addresses in the namespace, IPv4 first."""
    status = chains.status(record.result, None)
    return [address for address in dict.fromkeys((status.address, status.address_ipv6)) if address]


def gateways(record: Record) -> list[str]:
    """The node's addresses in the network."""
    ips = (record.result or {}).get("ips") or []
    return [entry["gateway"] for entry in ips if entry.get("gateway")]


def _with_current_macs(record: Record) -> Record:
    """The record with the MAC addresses that its host interfaces have now.

    The plugins' CHECK compares them, but they change harmlessly: udev (`MACAddressPolicy=persistent`) replaces a new
    interface's, and a bridge takes the lowest address of its ports.
    """
    if not record.result or not record.result.get("interfaces"):
        return record
    macs = {
        name: entry.address
        for name, entries in psutil.net_if_addrs().items()
        for entry in entries
        if entry.family == psutil.AF_LINK
    }
    interfaces = [
        {**interface, "mac": macs[interface["name"]]}
        if not interface.get("sandbox") and interface["name"] in macs
        else interface
        for interface in record.result["interfaces"]
    ]
    return msgspec.structs.replace(record, result={**record.result, "interfaces": interfaces})


def _index(interface: str) -> int:
    """Return the interface index, which changes if the interface is recreated; 0 if it does not exist."""
    try:
        return socket.if_nametoindex(interface)
    except OSError:
        return 0


__all__ = ["AllocNetworks", "NamespaceError", "Record", "addresses", "gateways"]
