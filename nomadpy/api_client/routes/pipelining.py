"""Send several reads on one connection without waiting for each response (RFC 9112, section 9.3.2)."""

import contextlib
import http.client
import io
from collections.abc import Iterator, Sequence
from typing import Any, Self, cast

_BATCH_BYTES = 32 << 10
"""What fits in the socket buffers. With more, both sides could wait for the other to read."""


def exchange(
    connection: http.client.HTTPConnection,
    requests: Sequence[tuple[str, str, bytes | None]],
    headers: dict[str, str],
) -> Iterator[tuple[http.client.HTTPResponse, bytes]]:
    """Yield the response to each method, target and body, with its own body. Raises OSError and HTTPException."""
    batches: list[list[bytes]] = []
    for request in requests:
        encoder = _Encoder(connection.host, connection.port)
        encoder.default_port = connection.default_port
        encoder.request(*request, headers)
        if not batches or sum(map(len, batches[-1])) + len(encoder.data) > _BATCH_BYTES:
            batches.append([])
        batches[-1].append(encoder.data)
    reader = _SharedReader(connection.sock.makefile("rb", buffering=0))
    with contextlib.closing(reader.raw):
        for batch in batches:
            connection.sock.sendall(b"".join(batch))
            for _ in batch:
                with http.client.HTTPResponse(cast(Any, reader)) as response:
                    response.begin()
                    yield response, response.read()
                if response.will_close:
                    raise http.client.RemoteDisconnected("the server closes the connection")


class _Encoder(http.client.HTTPConnection):
    """Collects a request instead of sending it."""

    data = b""

    def send(self, data: Any) -> None:
        self.data += data


class _SharedReader(io.BufferedReader):
    """Stands in for the socket, so that a response does not discard the buffered start of the next one."""

    def makefile(self, _mode: str) -> Self:
        return self

    def close(self) -> None:
        pass
