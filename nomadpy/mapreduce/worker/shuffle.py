"""Store map output and serve its partitions to reducers over mutual TLS.

Both sides present their task certificate and accept only the same identity. A request is the line "ATTEMPT PARTITION", and the
response is a file framed as in protocol.py.
"""

from __future__ import annotations

import errno
import itertools
import json
import os
import re
import socket
import socketserver
import ssl
import sys
import threading
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any

from .protocol import chunks_of, framed, unframed

SILENCE_S = 20.0
MAX_CONNECTIONS = 256
_REQUEST = re.compile(rb"(m_\d{1,9}_\d{1,9}) (\d{1,9})\n")
_DISK_FULL = (errno.ENOSPC, errno.EDQUOT)


class FetchError(Exception):
    """Map output could not be fetched from the worker at `address`."""

    def __init__(self, address: str, cause: Exception) -> None:
        super().__init__(f"cannot fetch map output from {address}: {cause}")
        self.address = address


def store(path: Path, records: Iterable[bytes], partition: Callable[[bytes], int]) -> None:
    """Write sorted records to a file, with an index of each partition's offset and length next to it."""
    index = {}
    with path.open("wb") as file:
        for number, partition_records in itertools.groupby(records, partition):
            start = file.tell()
            file.writelines(partition_records)
            index[number] = (start, file.tell() - start)
    path.with_suffix(".index").write_text(json.dumps(index))


def fetch(address: str, attempts: list[str], partition: int, folder: Path) -> None:
    """Copy a partition of each of a worker's maps to `folder`/ATTEMPT. Raises FetchError; OSError if this disk is full."""
    host, _, port = address.rpartition(":")
    try:
        with (
            socket.create_connection((host.strip("[]"), int(port)), SILENCE_S) as tcp_socket,
            _wrap_tls(tcp_socket, server_side=False) as connection,
            connection.makefile("rb") as responses,
        ):
            for attempt in attempts:
                connection.sendall(f"{attempt} {partition}\n".encode())
                with (folder / attempt).open("wb") as file:
                    file.writelines(unframed(responses))
    except (OSError, EOFError) as cause:
        if isinstance(cause, OSError) and cause.errno in _DISK_FULL:
            raise
        raise FetchError(address, cause) from cause


class Server(socketserver.ThreadingTCPServer):
    """Serves the files that `store` has written to `folder`."""

    allow_reuse_address = True
    daemon_threads = True
    request_queue_size = MAX_CONNECTIONS

    def __init__(self, host: str, port: int, folder: Path) -> None:
        self.address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        self._directory = folder
        super().__init__((host, port), socketserver.BaseRequestHandler)

    def verify_request(self, _request: Any, _client_address: Any) -> bool:
        """Limit concurrent connections, because each one uses a thread."""
        return threading.active_count() < MAX_CONNECTIONS

    def finish_request(self, request: Any, client_address: Any) -> None:
        """Serve one connection's requests."""
        try:
            with (
                _wrap_tls(request, server_side=True) as connection,
                connection.makefile("rb") as requests,
            ):
                while match := _REQUEST.fullmatch(requests.readline(64)):
                    self._send(connection, self._directory / match[1].decode(), match[2].decode())
        except (OSError, EOFError) as error:
            sys.stderr.write(f"not served: {client_address[0]}: {error}\n")

    def _send(self, connection: ssl.SSLSocket, path: Path, partition: str) -> None:
        start, length = json.loads(path.with_suffix(".index").read_text()).get(partition, (0, 0))
        with path.open("rb") as file:
            file.seek(start)
            for frame in framed(chunks_of(file, length)):
                connection.sendall(frame)


def _wrap_tls(tcp_socket: socket.socket, *, server_side: bool) -> ssl.SSLSocket:
    """Perform the TLS handshake. The certificate is reloaded each time, because the agent renews it."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if server_side else ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_verify_locations(os.environ["NOMAD_TASK_CA_FILE"])
    context.load_cert_chain(os.environ["NOMAD_TASK_CERT_FILE"], os.environ["NOMAD_TASK_KEY_FILE"])
    tcp_socket.settimeout(SILENCE_S)
    tcp_socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection = context.wrap_socket(tcp_socket, server_side=server_side)
    peer: Mapping[str, Any] = connection.getpeercert() or {}
    if ("URI", os.environ["NOMAD_SPIFFE_ID"]) not in peer.get("subjectAltName", ()):
        connection.close()
        raise ConnectionError("the certificate does not belong to a worker of this job")
    return connection
