"""What a machine asks of a cluster that it is about to join.

The first request is without any trust: it fetches the certificate of the authority, and nothing is sent with it. Only when
its digest is the token's, and a server has proven itself by that authority, does the secret of the token leave this machine.
"""

from __future__ import annotations

import email.utils
import http.client
import json
import ssl
from collections.abc import Callable
from typing import Any, NamedTuple, TypeVar

from nomadpy.cli.errors import CliError
from nomadpy.errors import ConfigError
from nomadpy.pki.join_token import JoinText
from nomadpy.pki.pem import verifying_context
from nomadpy.pki.requests import fingerprint

CONNECT_S = 10.0
MAX_ANSWER = 1 << 20
CLOCK_S = 240.0
"""By how much clocks may differ: certificates begin five minutes before they are made."""

T = TypeVar("T")


class RefusedError(Exception):
    """A server answered, and the answer is no."""


class Authority(NamedTuple):
    """certificate: PEM. server_time: of the machine that told it, seconds since 1970; 0 unknown."""

    certificate: bytes
    server_time: float


def find_authority(said: JoinText, *, now: float) -> Authority:
    """The cluster's authority, from the first server that answers. Raises CliError when it is not the token's, or the clocks
    of that server and this machine differ."""
    found = _first(said, lambda address: _ask_authority(address, said))
    if found.server_time and abs(found.server_time - now) > CLOCK_S:
        minutes = round(abs(found.server_time - now) / 60)
        raise CliError(
            f"This machine's clock is {minutes} minutes {'behind' if found.server_time > now else 'ahead of'} the cluster's, "
            "so certificates would not be valid. Nothing was changed.\n"
            "Set the clock (timedatectl set-ntp true), then run the same command again."
        )
    return found


def ask_admission(
    said: JoinText, authority: bytes, *, role: str, signing_request: bytes
) -> dict[str, Any]:
    """Send the token's secret and a signing request to a server that proves itself. Raises CliError."""
    context = verifying_context(cadata=authority.decode("ascii"))
    body = {
        "ID": said.id,
        "Secret": said.secret.hex(),
        "Role": role,
        "SigningRequest": signing_request.decode("ascii"),
    }

    def ask(address: str) -> dict[str, Any]:
        server = f"server.{said.region}.nomad"
        answer, _ = _exchange(address, "PUT", "/v1/cluster/join", context, server, body)
        return answer

    return _first(said, ask)


def _first(said: JoinText, ask: Callable[[str], T]) -> T:
    """Ask the servers in turn; one that cannot be reached leads to the next."""
    reasons = []
    for address in said.servers:
        try:
            return ask(address)
        except RefusedError as error:
            raise CliError(f"Error joining: {address} says: {error}") from error
        except ssl.SSLCertVerificationError as error:
            raise CliError(
                f"{address} is no server of this cluster ({error.verify_message}). Nothing was sent to it."
            ) from error
        except (OSError, http.client.HTTPException) as error:
            reasons.append(f"  {address}: {getattr(error, 'strerror', '') or error}")
    raise CliError(
        "No server of the cluster can be reached:\n"
        + "\n".join(reasons or ["  the token names none"])
        + "\nIs port 4646 of the servers open for this machine? A new token names the servers that run now: "
        "nomadpy cluster token create"
    )


def _ask_authority(address: str, said: JoinText) -> Authority:
    context = ssl.create_default_context()
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    answer, date = _exchange(address, "GET", "/v1/cluster/authority", context, "", None)
    certificate = str(answer.get("Certificate", "")).encode("utf-8", "replace")
    try:
        same = fingerprint(certificate) == said.authority
    except ConfigError:
        same = False
    if not same:
        raise CliError(
            f"What answers at {address} does not belong to the cluster of this token: its authority is another one. "
            "Nothing was sent to it.\n"
            "Somebody may stand between, or the cluster was made anew: take a new token from one of its machines."
        )
    return Authority(certificate, date)


def _exchange(
    address: str, method: str, path: str, context: ssl.SSLContext, name: str, body: object
) -> tuple[dict[str, Any], float]:
    """One request on a connection of its own: the JSON object of the answer, and its date."""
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
        answer = json.loads(text)
    except ValueError:
        answer = None
    if not isinstance(answer, dict):
        raise RefusedError("something that no server of a cluster says")
    return answer, _seconds(response.headers["Date"] or "")


def _seconds(date: str) -> float:
    """A Date header as seconds since 1970, 0 when it is none."""
    try:
        return email.utils.parsedate_to_datetime(date).timestamp()
    except ValueError:
        return 0.0


class _Connection(http.client.HTTPConnection):
    """TLS with a server that must have this name; "" asks for none."""

    def __init__(self, host: str, port: int, context: ssl.SSLContext, name: str) -> None:
        super().__init__(host, port, timeout=CONNECT_S)
        self._context = context
        self._name = name

    def connect(self) -> None:
        """Connect, and let the server prove itself."""
        super().connect()
        self.sock = self._context.wrap_socket(self.sock, server_hostname=self._name or None)
