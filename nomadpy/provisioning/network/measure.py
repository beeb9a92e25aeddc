"""Survey hosts, and have them probe each other."""

import contextlib
import socket
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from typing import Any, NamedTuple

import msgspec

from nomadpy.api_client.errors import CliError
from nomadpy.config.addresses import is_loopback
from nomadpy.doctor.firewall_commands import PortRange
from nomadpy.provisioning.host import probes
from nomadpy.provisioning.network.facts import (
    API,
    RPC,
    TASKS,
    VXLAN,
    WEB,
    Path,
    Paths,
    Peer,
    Survey,
    needed_ports,
    version_of,
)
from nomadpy.provisioning.ssh import Session
from nomadpy.runtime.entropy import SystemEntropy

SAMPLE = 8
"""Every new host is measured against this many others, so that the work does not grow with the square of their number."""


class _Probe(NamedTuple):
    sender: Peer | None
    receiver: Peer
    address: str
    port: PortRange


def survey(peer: Peer, session: Session, config_dir: str, data_dir: str) -> None:
    """Fill in what the host and the user's SSH configuration report. Raises CliError."""
    ports = [port.first for port in (API, RPC, *WEB)]
    facts = session.call("survey", ports=ports, config_dir=config_dir, data_dir=data_dir)
    peer.survey = msgspec.convert(facts, Survey)
    peer.clock_offset_s = peer.survey.time_s - time.time()  # noqa: TID251
    with contextlib.suppress(OSError, UnicodeError):  # Only a jump host may know the name.
        resolved = socket.getaddrinfo(session.hostname(), None, type=socket.SOCK_STREAM)
        address = min((str(entry[4][0]) for entry in resolved), key=version_of)
        peer.ssh_address = "" if is_loopback(address) else address


def measure(peers: Sequence[Peer], sessions: Mapping[Peer, Session]) -> Paths:
    """Probe every candidate address concurrently. Peers without a session only receive TCP probes. Raises CliError."""
    names = {peer: SystemEntropy().uuid() for peer in peers}
    planned = list(_probes(peers, sessions))
    paths: Paths = defaultdict(Path)
    if not planned:
        return paths

    def listen(peer: Peer) -> Any:
        ports = {p.port for p in planned if p.receiver is peer and p.port.protocol == "tcp"}
        # Until a member has moved to IPv6, its agent listens only on IPv4.
        moves_to_ipv6 = bool(peer.current) and version_of(peer.requested) > version_of(peer.current)
        # A member's agent may be restarting, and must find its ports free.
        if peer.current and not moves_to_ipv6:
            ports -= {peer.api} if peer.gains_server else {peer.api, peer.rpc}
        numbers = [port.last for port in ports]
        return sessions[peer].call(
            "probe_listen", name=names[peer], ports=numbers, ipv6_only=moves_to_ipv6
        )

    def send(sender: Peer | None) -> Any:
        batch: dict[str, list[tuple[int, str, int, str]]] = {"tcp": [], "udp": []}
        for number, (origin, receiver, address, port) in enumerate(planned):
            # Two sites can use the same private address, and the sender would then reach itself.
            if origin is sender and not (sender and sender.has(address)):
                is_named = port.protocol == "udp" or port.last in listening.get(receiver, ())
                batch[port.protocol].append(
                    (number, address, port.last, names[receiver] if is_named else "")
                )
        return (
            sessions[sender].call("probe_send", **batch) if sender else probes.send(print, **batch)
        )

    def collect() -> dict[Peer, Any]:
        return _on_each(lambda peer: sessions[peer].call("probe_collect"), sessions)

    try:
        listening = _on_each(listen, sessions)
        sent = _on_each(send, [None, *sessions])
    except CliError:
        collect()  # The agents need the ports.
        raise
    received = collect()
    if lost := [peer.name for peer, rows in received.items() if rows is None]:
        raise CliError(
            f"The connection to {lost[0]} dropped during the network check. Rerun this command.",
            unreachable=True,
        )
    sources = {number: source for rows in sent.values() for number, source in rows}
    arrivals = {
        number: (size, source) for rows in received.values() for number, size, source in rows
    }
    for number, (sender, receiver, address, port) in enumerate(planned):
        path = paths[sender, receiver, address]
        path.source = sources.get(number, path.source)
        path.mtu, path.seen_as = max((path.mtu, path.seen_as), arrivals.get(number, (0, "")))
        if number in sources or number in arrivals:
            path.open.add(port)
        elif port not in (TASKS, *WEB) or port.last in listening[receiver]:
            path.blocked.add(port)
    return paths


def _probes(peers: Sequence[Peer], sessions: Mapping[Peer, Session]) -> Iterator[_Probe]:
    sample = sorted(peers, key=lambda peer: not peer.is_server)[:SAMPLE]
    for receiver in peers:
        if receiver in sessions and receiver.is_client and receiver.public and not receiver.current:
            yield from (_Probe(None, receiver, receiver.public, port) for port in WEB)
        for sender in sessions:
            pair = {sender, receiver}
            if len(pair) == 1 or pair.isdisjoint(sample) or not any(p.is_changing for p in pair):
                continue
            for port in needed_ports(sender, receiver):
                has_listener = receiver in sessions or (
                    receiver.current and port in (receiver.api, receiver.rpc)
                )
                # A member drops VXLAN from addresses that have not joined.
                if has_listener and not (port == VXLAN and receiver.current):
                    yield from (_Probe(sender, receiver, ip, port) for ip in receiver.candidates)


def _on_each[T](step: Callable[[T], Any], items: Iterable[T]) -> dict[T, Any]:
    pool = ThreadPoolExecutor(64)
    try:
        futures = {key: pool.submit(step, key) for key in items}
        wait(futures.values())
    finally:
        # After Ctrl-C, the threads end when their connections are closed.
        pool.shutdown(wait=False, cancel_futures=True)
    return {key: future.result() for key, future in futures.items()}
