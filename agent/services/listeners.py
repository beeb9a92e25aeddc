"""Inspect a task's TCP sockets, to explain why a check cannot connect or why requests are stuck."""

import contextlib
import ipaddress
import os
import struct
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from nomadpy.agent.services.addresses import Place

_LISTEN = "0A"
_OPEN = ("01", "02")
"""Established, or still connecting."""
_MAX_PROCESSES = 256
_MAX_LISTED = 4


class Listener(NamedTuple):
    """A listening TCP socket."""

    port: int
    address: str

    def __str__(self) -> str:
        return (
            f"[{self.address}]:{self.port}"
            if ":" in self.address
            else f"{self.address}:{self.port}"
        )


def listeners_of(pids: Sequence[int], *, has_own_network: bool) -> list[Listener] | None:
    """Return the sockets that one task's processes listen on, or None if that cannot be determined. Blocks.

    In a shared network, other programs' sockets are never included.
    """
    if not 0 < len(pids) <= _MAX_PROCESSES:
        return None
    try:
        sockets = dict(_listening_sockets(pids[0]))
        try:
            owned = {target for pid in pids for target in _open_files(pid)}
        except PermissionError:
            # An agent without root cannot inspect a container's processes.
            return list(sockets.values()) if has_own_network else None
    except OSError:
        return None
    return [listener for name, listener in sockets.items() if name in owned]


def peers_of(pids: Sequence[int]) -> Counter[str]:
    """Count one task's outgoing connections by address and port. Blocks."""
    if not 0 < len(pids) <= _MAX_PROCESSES:
        return Counter()
    try:
        owned = {target for pid in pids for target in _open_files(pid)}
        rows = [row for row in _tcp_table(pids[0]) if f"socket:[{row[9]}]" in owned]
    except OSError:
        return Counter()
    served = {_endpoint(row[1]).port for row in rows if row[3] == _LISTEN}
    return Counter(
        str(_endpoint(row[2]))
        for row in rows
        if row[3] in _OPEN and _endpoint(row[1]).port not in served
    )


def describe_listeners(
    listeners: Sequence[Listener], place: Place | None, checked_port: int
) -> str:
    """Describe the listeners, and what to change so that a connection to `checked_port` reaches one.

    place: None if the listeners may be in several networks.
    """
    if not listeners:
        return "the task is not listening on any TCP port"
    distinct = sorted(set(listeners))
    text = f"the task listens on {', '.join(map(str, distinct[:_MAX_LISTED]))}"
    if len(distinct) > _MAX_LISTED:
        text += f" and {len(distinct) - _MAX_LISTED} more"
    if place is None:
        return text
    container = place.driver if place.driver and place.driver.ip and not place.inside else None
    is_isolated = bool(container or place.inside)
    mapping = next((port for port in place.ports if checked_port in (port.value, port.to)), None)
    expected = checked_port
    if mapping and is_isolated:
        published = container.ports.get(mapping.label, 0) if container else 0
        expected = published or (mapping.to if mapping.to > 0 else mapping.value)
    addresses = [listener.address for listener in distinct if listener.port == expected]
    if not addresses:
        text += f", not on port {expected}"
        if mapping is None:
            return text
        if is_isolated:
            port = distinct[0].port if len({port for port, _ in distinct}) == 1 else "PORT"
            return f'{text}: set to = {port} in port "{mapping.label}"'
        return f"{text}: make it listen on ${{NOMAD_HOST_PORT_{mapping.label}}}"
    is_loopback = all(ipaddress.ip_address(address).is_loopback for address in addresses)
    if is_loopback and (is_isolated or place.host_ip not in addresses):
        return f"{text}: make it listen on 0.0.0.0"
    if (
        container
        and mapping
        and mapping.value == checked_port
        and mapping.label not in container.ports
    ):
        return f'{text}: add "{mapping.label}" to ports in the task\'s config'
    return text


def _open_files(pid: int) -> Iterator[str]:
    with contextlib.suppress(FileNotFoundError):
        for descriptor in os.listdir(f"/proc/{pid}/fd"):
            with contextlib.suppress(FileNotFoundError):
                yield os.readlink(f"/proc/{pid}/fd/{descriptor}")


def _listening_sockets(pid: int) -> Iterator[tuple[str, Listener]]:
    return (
        (f"socket:[{row[9]}]", _endpoint(row[1])) for row in _tcp_table(pid) if row[3] == _LISTEN
    )


def _tcp_table(pid: int) -> Iterator[list[str]]:
    """Yield the sockets of the process's network namespace. psutil reads only the caller's."""
    for table in sorted({"tcp", "tcp6"}.intersection(os.listdir(f"/proc/{pid}/net"))):
        with open(f"/proc/{pid}/net/{table}", encoding="ascii") as file:
            yield from map(str.split, file)


def _endpoint(text: str) -> Listener:
    address, port = text.split(":")
    # The kernel prints each 32-bit word in the host's byte order.
    words = struct.iter_unpack(">I", bytes.fromhex(address))
    ip = ipaddress.ip_address(b"".join(struct.pack("=I", *word) for word in words))
    return Listener(int(port, 16), str(getattr(ip, "ipv4_mapped", None) or ip))
