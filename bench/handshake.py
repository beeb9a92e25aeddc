"""Measure the CPU time of a mutual TLS handshake on each side.

./run bench handshake [--times 200]

Both sides run in this process over memory buffers. The host's OpenSSL configuration selects the key exchange. Set
OPENSSL_CONF=/dev/null to measure the library's default.
"""

import argparse
import contextlib
import ssl
import statistics
import tempfile
import time
from pathlib import Path

from nomadpy.pki.issuing import write_ca, write_certificate
from nomadpy.pki.roles import common_name
from nomadpy.pki.tls import load_material, rpc_client_context, rpc_server_context
from nomadpy.runtime.clock import SystemClock


def step_ms(end: ssl.SSLObject) -> float:
    """Advance one side of the handshake."""
    started_s = time.process_time()
    with contextlib.suppress(ssl.SSLWantReadError):
        end.do_handshake()
    return (time.process_time() - started_s) * 1000


def handshake_ms(calling: ssl.SSLContext, called: ssl.SSLContext) -> tuple[float, float]:
    """Return the client's and the server's time."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = calling.wrap_bio(to_client, to_server, server_hostname=common_name("server", "global"))
    server = called.wrap_bio(to_server, to_client, server_side=True)
    client_ms = server_ms = 0.0
    while server.version() is None:
        client_ms += step_ms(client)
        server_ms += step_ms(server)
    return client_ms, server_ms


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--times", type=int, default=200)
    options = parser.parse_args()
    if options.times < 1:
        parser.error("--times must be at least 1")
    now_ns = SystemClock().now_ns()
    with tempfile.TemporaryDirectory() as name:
        ca_files = write_ca(Path(name), now_ns=now_ns)
        files = write_certificate(Path(name), *ca_files, "server", now_ns=now_ns)
        material = load_material(ca_files[0], *files)
        contexts = rpc_client_context(material), rpc_server_context(material)
    clients, servers = zip(*(handshake_ms(*contexts) for _ in range(options.times)), strict=True)
    print(
        f"{ssl.OPENSSL_VERSION}, median of {options.times}: the client takes"
        f" {statistics.median(clients):.1f} ms, the server {statistics.median(servers):.1f} ms"
    )


if __name__ == "__main__":
    main()
