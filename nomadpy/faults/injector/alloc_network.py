"""The process that injects a network fault into one allocation, from inside its network namespace.

Its argument is a `Settings`. It reads a `Traffic` line whenever the selection changes, and prints the number of affected packets
once the fault is in effect, and when that changes. It removes the fault's rules, including those of a predecessor that was killed,
when its input closes or its timer expires.
"""

import asyncio
import contextlib
import os
import signal
import socket
import sys
import zlib
from pathlib import Path

import msgspec

from nomadpy.agent.resets.sockets import abort, list_sockets
from nomadpy.faults.injector.namespaces import enter_namespace, ip_versions, replace_rules
from nomadpy.faults.injector.network import PacketVerdicts
from nomadpy.faults.injector.packet_queue import PacketQueue
from nomadpy.faults.injector.traffic import CUTS, REJECT_MARK, Traffic, rules_for

_REPORT_INTERVAL_S = 0.1
_QUERY_BYTES = 512
_MAX_LINE_BYTES = 4 << 20


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """namespace, inode: the network namespace's path and identity, because a path with a PID can be reused."""

    fault_id: str
    kind: str
    amount: float
    limit_s: float
    namespace: str
    inode: int

    def command(self) -> list[str]:
        """Return the command line of the process."""
        return [sys.executable, "-P", "-m", __name__, msgspec.json.encode(self).decode()]


class _Injector:
    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        checksum = zlib.crc32(settings.fault_id.encode())
        self._tag = f"nomadpy-fault-{checksum:08x}"
        self._number = checksum & 0x7FFF | 0x8000
        self._queue = PacketQueue(self._number, _QUERY_BYTES if settings.kind == "dns" else 0)
        self._verdicts = PacketVerdicts(self._queue, settings.fault_id)
        self._traffic = Traffic()
        self._rejected = 0
        self._is_rejecting = settings.kind in ("reset", "dns")
        self._ip_versions = ip_versions()

    async def run(self) -> None:
        loop, settings = asyncio.get_running_loop(), self._settings
        lines = asyncio.StreamReader(_MAX_LINE_BYTES)
        pipe, _ = await loop.connect_read_pipe(
            lambda: asyncio.StreamReaderProtocol(lines), sys.stdin
        )
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            loop.add_signal_handler(number, pipe.close)
        loop.call_later(settings.limit_s, pipe.close)
        loop.add_reader(self._queue, self._take)
        loss = 1.0 if settings.kind in CUTS else 0.0
        self._verdicts.impair(
            delay_s=settings.amount if settings.kind == "slow" else 0.0,
            loss=settings.amount if settings.kind == "loss" else loss,
        )
        is_reporting = False
        try:
            async for line in lines:
                await self._select(msgspec.json.decode(line, type=Traffic))
                if not is_reporting:
                    is_reporting = True
                    self._report_periodically(-1)
        finally:
            self._is_rejecting = False
            self._verdicts.end()
            for version in self._ip_versions:
                await asyncio.to_thread(self._replace_rules, version, {})
            self._take()
        self._report(-1)

    async def _select(self, traffic: Traffic) -> None:
        peers = [(gateway, port) for gateway in _gateways() for port in traffic.gateway_ports]
        self._traffic = msgspec.structs.replace(traffic, peers=(*traffic.peers, *peers))
        for version in self._ip_versions:
            rules = rules_for(self._settings.kind, self._traffic, self._number, version)
            await asyncio.to_thread(self._replace_rules, version, rules)
        if self._settings.kind == "reset":
            self._reset_open_connections()

    def _reset_open_connections(self) -> None:
        """An idle connection has no packet to reject."""
        for connection in list(list_sockets("")):
            if self._traffic.has_connection(connection.local, connection.peer):
                abort(connection)
                self._rejected += 1

    def _take(self) -> None:
        if not self._is_rejecting:
            self._verdicts.take()
            return
        for packet, contents in self._queue.arrived_with_contents():
            if self._settings.kind == "reset" or self._traffic.has_query(contents):
                self._rejected += 1
                self._queue.decide(packet, accept=True, mark=REJECT_MARK)
            else:
                self._queue.decide(packet, accept=True)

    def _replace_rules(self, ip_version: int, rules: dict[str, list[str]]) -> None:
        tables = {table: rules.get(table, ()) for table in ("filter", "mangle")}
        replace_rules(ip_version, self._tag, tables)

    def _report_periodically(self, previous: int) -> None:
        count = self._report(previous)
        asyncio.get_running_loop().call_later(_REPORT_INTERVAL_S, self._report_periodically, count)

    def _report(self, previous: int) -> int:
        if (count := self._verdicts.affected + self._rejected) != previous:
            with contextlib.suppress(BrokenPipeError):
                os.write(sys.stdout.fileno(), b"%d\n" % count)
        return count


def _gateways() -> list[str]:
    routes = [line.split() for line in Path("/proc/self/net/route").read_text().splitlines()[1:]]
    gateways = {int(route[2], 16) for route in routes} - {0}
    return sorted(socket.inet_ntoa(gateway.to_bytes(4, sys.byteorder)) for gateway in gateways)


def _main() -> None:
    settings = msgspec.json.decode(sys.argv[1], type=Settings)
    try:
        enter_namespace(settings.namespace, settings.inode)
        asyncio.run(_Injector(settings).run())
    except OSError as error:
        sys.exit(" ".join(str(error).split()))


if __name__ == "__main__":
    _main()
