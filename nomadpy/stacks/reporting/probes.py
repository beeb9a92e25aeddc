"""Look up names and request URLs from the user's machine, with short timeouts."""

import contextlib
import http.client
import re
import socket
import ssl
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import NamedTuple
from urllib.parse import SplitResult, quote, urlsplit

from nomadpy.models.network.certificates import PLACEHOLDER_NAME
from nomadpy.pki.pem import system_context
from nomadpy.runtime.error_text import without_errno

DNS_TIMEOUT_S = 2.0
_CONNECT_TIMEOUT_S = 2.0
_RESPONSE_TIMEOUT_S = 5.0
_GREETING_WAIT_S = 0.3
_PORT_RESPONSE_S = 2.0
_SERVER_ERROR = re.compile(rb"HTTP/1\.[01] 5(?!01)")


class Probe(NamedTuple):
    """error: why the request failed, or "". untrusted: why this machine rejects the certificate, or ""."""

    error: str = ""
    untrusted: str = ""
    connected: bool = True
    is_silent: bool = False
    """Whether a port sent nothing. The proxy accepts connections even if the task does not."""
    is_server_error: bool = False


_NOT_ISSUED = Probe("The node has no certificate for this name yet.")


def in_background[T](work: Callable[[], T]) -> Future[T]:
    """Run blocking work on a thread that, unlike an executor's, does not delay the program's exit."""
    future: Future[T] = Future()

    def run() -> None:
        try:
            future.set_result(work())
        except Exception as error:  # noqa: BLE001 - `result` raises it
            future.set_exception(error)

    threading.Thread(target=run, name="url-check", daemon=True).start()
    return future


def resolve(host: str) -> list[str] | None:
    """Return a name's addresses, or None if DNS is unavailable."""
    lookup = in_background(lambda: socket.getaddrinfo(host, None, type=socket.SOCK_STREAM))
    try:
        return list(dict.fromkeys(str(record[4][0]) for record in lookup.result(DNS_TIMEOUT_S)))
    except socket.gaierror as error:
        return None if error.errno in (socket.EAI_AGAIN, socket.EAI_FAIL) else []
    except OSError, UnicodeError:
        return None


def probe_port(address: str, port: int, *, is_http: bool = False) -> Probe:
    """Connect and wait for any data, because the protocol is only a guess."""
    try:
        connection = socket.create_connection((address, port), _CONNECT_TIMEOUT_S)
    except OSError as error:
        return _not_connected(address, port, error)
    with connection, contextlib.suppress(OSError):
        connection.settimeout(_PORT_RESPONSE_S if is_http else _GREETING_WAIT_S)
        if is_http:
            connection.sendall(b"HEAD / HTTP/1.0\r\nUser-Agent: nomadpy-up\r\n\r\n")
        if response := connection.recv(4096):
            if is_http and _SERVER_ERROR.match(response):
                # Some applications fail only for HEAD, or without a Host header.
                host = f"[{address}]" if ":" in address else address
                return probe_url(urlsplit(f"http://{host}:{port}/"), address)
            return Probe()
    return Probe(is_silent=True)


def probe_url(url: SplitResult, address: str, context: ssl.SSLContext | None = None) -> Probe:
    """Request a URL from an address, whatever DNS says. It sends no credentials, and follows no redirect.

    It uses GET, because an application without HEAD returns 501, which would count as a failed request.
    """
    port = url.port or (443 if url.scheme == "https" else 80)
    try:
        sock = socket.create_connection((address, port), _CONNECT_TIMEOUT_S)
    except OSError as error:
        return _not_connected(address, port, error)
    try:
        sock.settimeout(_RESPONSE_TIMEOUT_S)
        if url.scheme == "https":
            sock = (context or system_context()).wrap_socket(sock, server_hostname=url.hostname)
            if PLACEHOLDER_NAME.encode() in (sock.getpeercert(binary_form=True) or b""):
                return _NOT_ISSUED
        connection = http.client.HTTPConnection(address, port)
        connection.sock = sock
        headers = {"Host": url.netloc, "User-Agent": "nomadpy-up"}
        connection.request("GET", quote(url.path or "/", safe="/%"), headers=headers)
        with connection.getresponse() as response:
            status = response.status
    except ssl.SSLCertVerificationError as error:
        unverified = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        unverified.check_hostname, unverified.verify_mode = False, ssl.CERT_NONE
        probe = probe_url(url, address, unverified)
        return probe if probe == _NOT_ISSUED else probe._replace(untrusted=error.verify_message)
    except ssl.SSLError:
        return Probe("The TLS handshake failed.")
    except (OSError, ValueError, http.client.HTTPException) as error:
        return Probe(f"The request failed: {without_errno(error)[:200]}.")
    finally:
        sock.close()
    # 501 is from an application that implements only other methods.
    if status >= 500 and status != 501:
        return Probe(f"The response has status {status}.", is_server_error=True)
    return Probe()


def _not_connected(address: str, port: int, error: OSError) -> Probe:
    cause = without_errno(error).lower()
    advice = (
        " Check that firewalls allow this port." if not isinstance(error, ConnectionError) else ""
    )
    return Probe(f"Cannot connect to {address} on port {port}: {cause}.{advice}", connected=False)
