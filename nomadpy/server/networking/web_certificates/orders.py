"""Run ACME orders off the event loop, and pace them so that one namespace cannot use up the account's rate limit."""

import asyncio
import base64
import hashlib
import threading
from collections.abc import Sequence

import msgspec
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from nomadpy.config.integrations.acme import AcmeBlock
from nomadpy.models.network.certificates import StoredCertificate
from nomadpy.pki.web import KeyPair
lazy from nomadpy.server.networking.web_certificates.acme_client import order_certificate

BURST = 50
INTERVAL_S = 45.0
"""With BURST, at most 290 orders in three hours. Let's Encrypt allows an account 300."""


async def order(
    settings: AcmeBlock, account_key_pem: bytes, host_name: str, replaces_pem: str = ""
) -> KeyPair:
    """Return a new certificate. Raises OrderError."""
    canceled = threading.Event()

    def run() -> KeyPair:
        return order_certificate(settings, account_key_pem, host_name, canceled, replaces_pem)

    try:
        return await asyncio.to_thread(run)
    finally:
        canceled.set()


def thumbprint(account_key_pem: bytes) -> str:
    """Return the RFC 7638 thumbprint of a P-256 key."""
    key = serialization.load_pem_private_key(account_key_pem, None)
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    point = key.public_key().public_numbers()
    x, y = (_base64url(number.to_bytes(32)) for number in (point.x, point.y))
    members = msgspec.json.encode({"crv": "P-256", "kty": "EC", "x": x, "y": y})
    return _base64url(hashlib.sha256(members).digest())


class OrderQueue:
    """A token bucket that serves namespaces round-robin."""

    def __init__(self) -> None:
        self._free_at_s = 0.0
        self._last_served: dict[str, int] = {}
        self._orders = 0

    def wait_s(self, now_s: float) -> float:
        """Return how long the next order has to wait."""
        return max(0.0, self._free_at_s - now_s - (BURST - 1) * INTERVAL_S)

    def take(self, due: Sequence[StoredCertificate], now_s: float) -> StoredCertificate:
        """Choose the next order and count it. Within a namespace, renewals and names that have not failed go first."""
        row = min(
            due,
            key=lambda row: (
                self._last_served.get(row.namespace, 0),
                not row.chain_pem,
                row.attempts,
            ),
        )
        self._orders += 1
        self._last_served[row.namespace] = self._orders
        self._free_at_s = max(self._free_at_s, now_s) + INTERVAL_S
        return row


def _base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()
