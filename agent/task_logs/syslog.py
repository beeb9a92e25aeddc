"""Send task logs as RFC 5424 syslog messages over UDP, or with octet counting over TCP (RFC 6587) and TLS (RFC 5425)."""

import asyncio
import contextlib
import re
import socket
from collections.abc import Iterator
from urllib.parse import urlsplit

from nomadpy.agent.task_logs.cursor import character_start, timestamp
from nomadpy.agent.task_logs.receiver import (
    TIMEOUT_S,
    Batch,
    NodeLabels,
    Rejected,
    UnavailableError,
    tls_context,
)
from nomadpy.agent.task_logs.sources import Stream
from nomadpy.config.task_logs import FACILITIES, Syslog

SD_ID = "nomad@32473"
"""The structured data ID. RFC 5612 sets this enterprise number aside, so it belongs to no vendor."""
_PORTS = {"udp": 514, "tcp": 514, "tls": 6514}
_SEVERITIES = {"stdout": 6, "stderr": 3}
"""Informational and error, as in Docker's syslog driver."""
_MAX_LABEL_BYTES = 128
_MIN_TEXT_BYTES = 256
HANG_UP_S = 0.5
_DATAGRAM_BATCH = 32
_DATAGRAM_PAUSE_S = 0.001


class SyslogReceiver:
    """See Receiver. Syslog has no acknowledgments, so a message counts as delivered once the kernel has it."""

    name = "syslog"

    def __init__(self, settings: Syslog) -> None:
        url = urlsplit(settings.address)
        self._settings = settings
        self._scheme = url.scheme
        self._address = url.hostname or "", url.port or _PORTS[url.scheme]
        self._connection: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None
        self._datagrams: socket.socket | None = None

    def encode(self, batch: Batch, node: NodeLabels) -> list[bytes]:
        """Return one datagram per message for UDP, and one run of framed messages otherwise."""
        messages = []
        for stream, pieces in batch:
            priority = FACILITIES[self._settings.facility.lower()] * 8 + _SEVERITIES[stream.kind]
            labels = _labels(stream, node)
            for piece in pieces:
                head = f"<{priority}>1 {timestamp(piece.time_ns)} {labels} ".encode()
                max_text_bytes = max(self._settings.max_message_bytes - len(head), _MIN_TEXT_BYTES)
                messages += [
                    head + part
                    for line in piece.lines()
                    for part in _parts(line.encode(), max_text_bytes)
                ]
        if self._scheme == "udp":
            return messages
        return [b"".join(b"%d %b" % (len(message), message) for message in messages)]

    async def send(self, messages: list[bytes], lines: int) -> Rejected:  # noqa: ARG002 - syslog rejects nothing
        """See Receiver."""
        try:
            if self._scheme == "udp":
                async with asyncio.timeout(TIMEOUT_S):
                    await self._send_datagrams(messages)
            else:
                await self._send_stream(messages[0])
        except OSError as error:
            await self.close()
            raise UnavailableError(str(error) or type(error).__name__) from error
        return Rejected()

    async def close(self) -> None:
        """See Receiver."""
        if self._connection is not None:
            self._connection[1].transport.abort()
        if self._datagrams is not None:
            self._datagrams.close()
        self._connection = self._datagrams = None

    async def _send_stream(self, data: bytes) -> None:
        if self._connection is not None and self._connection[0].at_eof():
            # The first write to a connection that the receiver has closed would succeed, and be lost.
            await self.close()
        _, writer = self._connection or await self._connect()
        writer.write(data)
        # No timeout: reconnecting to a receiver that is only slow would lose or repeat messages. The kernel
        # reports a dead one.
        await writer.drain()

    async def _connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        secure = self._scheme == "tls"
        context = await asyncio.to_thread(tls_context, self._settings) if secure else None
        async with asyncio.timeout(TIMEOUT_S):
            reader, writer = await asyncio.open_connection(*self._address, ssl=context)
        self._connection = reader, writer
        # A proxy without a backend, or a TLS server that rejects our certificate, accepts first and then hangs up.
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(HANG_UP_S):
                await reader.read(1)
        if reader.at_eof():
            raise ConnectionResetError("the receiver closed the connection")
        writer.transport.set_write_buffer_limits(1, 0)
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        return reader, writer

    async def _send_datagrams(self, messages: list[bytes]) -> None:
        loop = asyncio.get_running_loop()
        if self._datagrams is None:
            resolved = await loop.getaddrinfo(*self._address, type=socket.SOCK_DGRAM)
            family, kind, _, _, address = resolved[0]
            self._datagrams = socket.socket(family, kind)
            self._datagrams.setblocking(False)
            self._datagrams.connect(address)
        for count, message in enumerate(messages, 1):
            await loop.sock_sendall(self._datagrams, message)
            if count % _DATAGRAM_BATCH == 0:
                # A burst would overflow the receiver's socket buffer.
                await asyncio.sleep(_DATAGRAM_PAUSE_S)


def _labels(stream: Stream, node: NodeLabels) -> str:
    """Return HOSTNAME, APP-NAME, PROCID, MSGID and STRUCTURED-DATA."""
    source = stream.source
    labels = {
        "namespace": source.namespace,
        "job": source.job_id,
        "group": source.group,
        "task": stream.task,
        "alloc_id": source.alloc_id,
        "node": node.name,
        "node_id": node.id,
    }
    data = " ".join(f'{name}="{_parameter(value)}"' for name, value in labels.items())
    host, app = _header_field(node.name, 255), _header_field(source.parent_id or source.job_id, 48)
    return f"{host} {app} {source.alloc_id[:8]} {stream.kind} [{SD_ID} {data}]"


def _header_field(text: str, length: int) -> str:
    # Receivers often build file names from these fields, so a job's ID must not form a path.
    return re.sub(r"[^A-Za-z0-9_.-]|^\.", "_", text)[:length] or "-"


def _parameter(text: str) -> str:
    short = text.encode(errors="replace")[:_MAX_LABEL_BYTES].decode(errors="ignore")
    return re.sub(r'["\\\]]', r"\\\g<0>", re.sub(r"[\x00-\x1f]", " ", short))


def _parts(text: bytes, max_bytes: int) -> Iterator[bytes]:
    while len(text) > max_bytes:
        cut = character_start(text, max_bytes)
        yield text[:cut]
        text = text[cut:]
    yield text
