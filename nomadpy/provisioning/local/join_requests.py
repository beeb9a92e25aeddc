"""The HTTP requests that a joining host sends to the cluster.

The first request is unauthenticated and carries no data: it fetches the CA certificate. The token's secret is sent only
after that certificate matches the token's fingerprint and a server has authenticated with it.
"""

import email.utils
import http.client
import json
import ssl
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from nomadpy.api_client.errors import CliError
from nomadpy.pki.join_token import JoinText
from nomadpy.pki.pem import verifying_context
from nomadpy.pki.requests import fingerprint
from nomadpy.runtime.errors import ConfigError

CONNECT_S = 10.0
MAX_ANSWER = 1 << 20
CLOCK_S = 240.0
"""The maximum clock skew. Certificates are backdated by five minutes."""


class RefusedError(Exception):
    """A server rejected the request."""


class Authority(NamedTuple):
    """The cluster's CA. certificate: PEM. server_time: the responding server's Unix time, or 0 if unknown.

    chain: proves which earlier CAs it replaced.
    """

    certificate: bytes
    server_time: float
    chain: bytes = b""


def find_authority(join_token: JoinText, *, now: float) -> Authority:
    """Fetch the CA from the first server that responds. Raises CliError if it does not match the token, or on clock skew."""
    ca = _try_servers(join_token, lambda address: _fetch_ca(address, join_token))
    if ca.server_time and abs(ca.server_time - now) > CLOCK_S:
        minutes = round(abs(ca.server_time - now) / 60)
        raise CliError(
            f"This host's clock is {minutes} minutes {'behind' if ca.server_time > now else 'ahead of'} the cluster's, "
            "so certificates would not be valid. Nothing was changed.\n"
            "Set the clock (timedatectl set-ntp true), then rerun this command."
        )
    return ca


def ask_admission(
    join_token: JoinText,
    authority: bytes,
    *,
    role: str,
    signing_request: bytes,
    node: Mapping[str, str] | None = None,
) -> dict[str, Any]:
    """Send the token's secret and a signing request to an authenticated server. Raises CliError.

    node: a client's NodeName and NodePool, for its introduction token.
    """
    context = verifying_context(cadata=authority.decode("ascii"))
    body = {
        "ID": join_token.id,
        "Secret": join_token.secret.hex(),
        "Role": role,
        "SigningRequest": signing_request.decode("ascii"),
        **(node or {}),
    }

    def send_join(address: str) -> dict[str, Any]:
        server = f"server.{join_token.region}.nomad"
        response, _ = _exchange(address, "PUT", "/v1/cluster/join", context, server, body)
        return response

    return _try_servers(join_token, send_join)


def _try_servers[T](join_token: JoinText, send: Callable[[str], T]) -> T:
    """Try the token's servers in order, skipping those that are unreachable."""
    reasons = []
    for address in join_token.servers:
        try:
            return send(address)
        except RefusedError as error:
            raise CliError(
                f"Error joining the cluster: {address} rejected the request: {error}"
            ) from error
        except ssl.SSLCertVerificationError as error:
            raise CliError(
                f"{address} is not a server of this cluster ({error.verify_message}). Nothing was sent to it."
            ) from error
        except (OSError, http.client.HTTPException) as error:
            reasons.append(f"  {address}: {getattr(error, 'strerror', '') or error}")
    raise CliError(
        "Cannot reach any server of the cluster:\n"
        + "\n".join(reasons or ["  the token lists no servers"])
        + "\nCheck that this host can reach the servers on port 4646: `nomadpy doctor` on a server prints the command that opens its firewall.\n"
        "If their addresses have changed, create a new token: "
        "nomadpy cluster token create"
    )


def _fetch_ca(address: str, join_token: JoinText) -> Authority:
    context = ssl.create_default_context()
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    response, date = _exchange(address, "GET", "/v1/cluster/authority", context, "", None)
    certificate = str(response.get("Certificate", "")).encode("utf-8", "replace")
    try:
        matches = fingerprint(certificate) == join_token.authority
    except ConfigError:
        matches = False
    if not matches:
        raise CliError(
            f"The server at {address} has a different CA than the token. "
            "Nothing was sent to it.\n"
            "Either the connection is being intercepted, or the CA has changed. Create a new token: nomadpy cluster token create"
        )
    return Authority(certificate, date, str(response.get("Chain", "")).encode("utf-8", "replace"))


def _exchange(
    address: str, method: str, path: str, context: ssl.SSLContext, name: str, body: object
) -> tuple[dict[str, Any], float]:
    """Send one request on a new connection. Returns the response's JSON object and its date."""
    host, _, port = address.rpartition(":")
    connection = _Connection(host.strip("[]"), int(port), context, name)
    try:
        data = None if body is None else json.dumps(body).encode()
        connection.request(method, path, body=data)
        response = connection.getresponse()
        text = response.read(MAX_ANSWER).decode("utf-8", "replace")
    finally:
        connection.close()
    if response.status != 200:
        raise RefusedError(text.strip() or f"HTTP {response.status}")
    try:
        decoded = json.loads(text)
    except ValueError:
        decoded = None
    if not isinstance(decoded, dict):
        raise RefusedError("the response is not a JSON object")
    return decoded, _seconds(response.headers["Date"] or "")


def _seconds(date: str) -> float:
    """Return a Date header as Unix time, or 0 if it is invalid."""
    try:
        return email.utils.parsedate_to_datetime(date).timestamp()
    except ValueError:
        return 0.0


class _Connection(http.client.HTTPConnection):
    """A TLS connection that verifies the given server name instead of the address; "" skips the check."""

    def __init__(self, host: str, port: int, context: ssl.SSLContext, name: str) -> None:
        super().__init__(host, port, timeout=CONNECT_S)
        self._context = context
        self._name = name

    def connect(self) -> None:
        """Connect and complete the TLS handshake."""
        super().connect()
        self.sock = self._context.wrap_socket(self.sock, server_hostname=self._name or None)
