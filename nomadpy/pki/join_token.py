"""The join token format: server addresses, a CA fingerprint to authenticate them, and a secret.

A token is `nomadpy1_` followed by a base64url-encoded msgpack array with a checksum, so a
truncated token is detected before anything is sent.
"""

import base64
import hashlib

import msgspec

from nomadpy.models.cluster.joining import JoinRole
from nomadpy.runtime.errors import InvalidRequestError

PREFIX = "nomadpy1_"
SECRET_BYTES = 16
MAX_TEXT = 4096
_SUM_BYTES = 4


class JoinText(msgspec.Struct, frozen=True, array_like=True):
    """A decoded join token.

    `authority` is the SHA-256 of the cluster's CA certificate. `servers` holds the host:port of
    each server's HTTP API. `node_pool` is the only pool that the token admits to, if any.
    """

    id: str
    secret: bytes
    role: JoinRole
    region: str
    authority: bytes
    servers: list[str]
    node_pool: str = ""

    def __repr__(self) -> str:
        """Omit the secret, so that the result is safe to log."""
        return f"JoinText(id={self.id!r}, role={self.role!r}, servers={self.servers!r})"


def encode(contents: JoinText) -> str:
    """Encode a token as the string that users paste."""
    data = msgspec.msgpack.encode(contents)
    return PREFIX + base64.urlsafe_b64encode(_sum(data) + data).decode().rstrip("=")


def decode(text: str) -> JoinText:
    """Decode a join token. Raises InvalidRequestError with instructions."""
    text = text.strip()
    if not text.startswith(PREFIX):
        raise InvalidRequestError(
            f"invalid join token: it must start with {PREFIX}. Run `nomadpy cluster token create` "
            "on a cluster member to get the full join command"
        )
    try:
        if len(text) > MAX_TEXT:
            raise ValueError("too long")
        packed = text[len(PREFIX) :].encode("ascii")
        data = base64.b64decode(packed + b"=" * (-len(packed) % 4), altchars=b"-_", validate=True)
        # The last character can have bits that decoding ignores.
        is_canonical = base64.urlsafe_b64encode(data).rstrip(b"=") == packed.rstrip(b"=")
        if not is_canonical or _sum(data[_SUM_BYTES:]) != data[:_SUM_BYTES]:
            raise ValueError("checksum")
        return msgspec.msgpack.decode(data[_SUM_BYTES:], type=JoinText)
    except (ValueError, msgspec.DecodeError) as cause:
        raise InvalidRequestError(
            "the join token is corrupt; copy the entire token, without line breaks"
        ) from cause


def secret_hash(secret: str) -> str:
    """Hash a secret for storage. It has 128 random bits, so a fast hash is enough."""
    return hashlib.sha256(secret.encode()).hexdigest()


def _sum(data: bytes) -> bytes:
    return hashlib.sha256(data).digest()[:_SUM_BYTES]
