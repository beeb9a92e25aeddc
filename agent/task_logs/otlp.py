"""Send task logs over OTLP/HTTP as gzip-compressed protobuf.

The few messages are encoded here, so that shipping needs no protobuf runtime. Field numbers are from
opentelemetry/proto/logs/v1/logs.proto, and the tests decode the result with those definitions.
"""

import asyncio
import gzip
from collections.abc import Iterator

import aiohttp

from nomadpy.agent.task_logs.cursor import Piece
from nomadpy.agent.task_logs.receiver import (
    TIMEOUT_S,
    Batch,
    NodeLabels,
    Rejected,
    UnavailableError,
    tls_context,
)
from nomadpy.agent.task_logs.sources import Stream
from nomadpy.config.task_logs import Otlp
from nomadpy.runtime.network.http_proxy import find_proxy_unless_private, through, without_logins

PATH = "/v1/logs"
RETRYABLE = (429, 502, 503, 504)
"""The specification forbids retrying any other status."""
MAX_RETRY_AFTER_S = 300
_MAX_RESPONSE_BYTES = 64 * 1024
_PROTOBUF = "application/x-protobuf"
_VARINT, _FIXED64, _BYTES = 0, 1, 2


class OtlpReceiver:
    """See Receiver."""

    name = "otlp"

    def __init__(self, settings: Otlp) -> None:
        self._settings = settings
        self._url = settings.endpoint.rstrip("/").removesuffix(PATH) + PATH
        self._headers = {**settings.headers, "Content-Type": _PROTOBUF, "Content-Encoding": "gzip"}
        self._session: aiohttp.ClientSession | None = None

    def encode(self, batch: Batch, node: NodeLabels) -> list[bytes]:
        """Return one ExportLogsServiceRequest, with a resource for each stream."""
        request = b"".join(
            _field(1, _resource_logs(stream, pieces, node)) for stream, pieces in batch
        )
        return [gzip.compress(request, compresslevel=1, mtime=0)]

    async def send(self, messages: list[bytes], lines: int) -> Rejected:
        """See Receiver."""
        proxy = None
        try:
            proxy = await find_proxy_unless_private(self._url)
            session = self._session or await self._connect()
            # A redirect could send the headers' credentials to another host.
            async with session.post(
                self._url,
                data=messages[0],
                headers=self._headers,
                allow_redirects=False,
                proxy=proxy,
            ) as response:
                body = await response.content.read(_MAX_RESPONSE_BYTES)
        except (aiohttp.ClientError, OSError, ValueError) as error:
            # The next session loads the TLS files again, in case they were renewed.
            await self.close()
            reason = without_logins(str(error)) or type(error).__name__
            raise UnavailableError(
                f"{reason} (sent{through(proxy)})" if proxy else reason
            ) from None
        if response.status in RETRYABLE:
            wait = response.headers.get("Retry-After", "")
            wait_s = min(int(wait), MAX_RETRY_AFTER_S) if wait.isdecimal() and len(wait) < 9 else 0
            raise UnavailableError(f"HTTP {response.status}", wait_s)
        if not 200 <= response.status < 300:
            return Rejected(lines, f"HTTP {response.status}")
        return _partial_success(body, lines) if response.content_type == _PROTOBUF else Rejected()

    async def close(self) -> None:
        """See Receiver."""
        session, self._session = self._session, None
        if session is not None:
            await session.close()

    async def _connect(self) -> aiohttp.ClientSession:
        secure = self._url.lower().startswith("https:")
        context = await asyncio.to_thread(tls_context, self._settings) if secure else None
        self._session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(ssl=context or True),
            timeout=aiohttp.ClientTimeout(total=TIMEOUT_S),
        )
        return self._session


def _resource_logs(stream: Stream, pieces: list[Piece], node: NodeLabels) -> bytes:
    source = stream.source
    labels = {
        # Every child of a periodic job has a new ID, which would be a new series in a log store.
        "service.name": source.parent_id or source.job_id,
        "service.namespace": source.namespace,
        "service.instance.id": source.alloc_id,
        "host.name": node.name,
        "nomad.namespace": source.namespace,
        "nomad.job.id": source.job_id,
        "nomad.group": source.group,
        "nomad.task.name": stream.task,
        "nomad.alloc.id": source.alloc_id,
        "nomad.node.id": node.id,
        "nomad.node.name": node.name,
        "nomad.datacenter": node.datacenter,
        "nomad.region": node.region,
    }
    resource = b"".join(_field(1, _key_value(key, value)) for key, value in labels.items())
    kind = _field(6, _key_value("log.iostream", stream.kind))
    scope_logs = [_field(1, _field(1, b"nomadpy"))]
    for piece in pieces:
        # time_unix_nano and observed_time_unix_nano
        time = piece.time_ns.to_bytes(8, "little")
        head = bytes([1 << 3 | _FIXED64]) + time + bytes([11 << 3 | _FIXED64]) + time + kind
        if piece.partial:
            head += _field(6, _key_value("nomad.log.partial", "true"))
        scope_logs += [
            _field(2, head + _field(5, _field(1, line.encode()))) for line in piece.lines()
        ]
    return _field(1, resource) + _field(2, b"".join(scope_logs))


def _key_value(key: str, value: str) -> bytes:
    return _field(1, key.encode()) + _field(2, _field(1, value.encode(errors="replace")))


def _field(number: int, data: bytes) -> bytes:
    """Encode a length-delimited field with a number below 16."""
    head, length = [number << 3 | _BYTES], len(data)
    while length > 0x7F:
        head.append(length & 0x7F | 0x80)
        length >>= 7
    head.append(length)
    return bytes(head) + data


def _partial_success(response: bytes, lines: int) -> Rejected:
    """Read ExportLogsServiceResponse.partial_success. A malformed response counts as success, as its status says."""
    try:
        partial = dict(_fields(response)).get(1)
        fields = dict(_fields(partial)) if isinstance(partial, bytes) else {}
    except IndexError:
        return Rejected()
    count, reason = fields.get(1, 0), fields.get(2, b"")
    if not isinstance(count, int) or not isinstance(reason, bytes):
        return Rejected()
    return Rejected(min(count, lines), reason[:200].decode(errors="replace"))


def _fields(data: bytes) -> Iterator[tuple[int, int | bytes]]:
    """Yield varint and length-delimited fields, up to the first of another type. Raises IndexError."""
    at = 0

    def varint() -> int:
        nonlocal at
        value = 0
        for shift in range(0, 70, 7):
            value |= (data[at] & 0x7F) << shift
            at += 1
            if data[at - 1] < 0x80:
                break
        return value

    while at < len(data):
        number, kind = divmod(varint(), 8)
        if kind not in (_VARINT, _BYTES):
            return
        value = varint()
        if kind == _BYTES:
            at += value
        yield number, data[at - value : at] if kind == _BYTES else value
