"""Load public keys from PEM or a JSON Web Key Set, and verify signatures with them."""

import functools
from collections.abc import Sequence
from typing import Any

import jwt
import msgspec
from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_pem_private_key, load_pem_public_key

from nomadpy.runtime.errors import LoginDeniedError

MAX_KEYS = 100
MAX_JWT = 65_536
"""The maximum length of a login token, in characters."""
DEFAULT_ALGORITHMS = ("RS256",)


class UnknownKeyError(LoginDeniedError):
    """The token was not signed by a known key. The provider may have rotated its keys."""


class Key(msgspec.Struct, frozen=True):
    """A public key. `id` is its `kid`, or "" if it has none."""

    id: str
    public: Any

    def __repr__(self) -> str:
        return f"Key(id={self.id!r})"


class _KeySet(msgspec.Struct):
    keys: list[dict[str, Any]]


@functools.lru_cache(maxsize=64)
def read_pem(pem: str) -> Key:
    """Load the public key from a PEM key or certificate. Raises ValueError."""
    data = pem.strip().encode()
    try:
        if b"BEGIN CERTIFICATE" in data:
            return Key("", x509.load_pem_x509_certificate(data).public_key())
        return Key("", load_pem_public_key(data))
    except Exception as cause:
        raise ValueError(type(cause).__name__) from cause


def is_private_pem(pem: str) -> bool:
    """Whether a PEM text holds a private key that needs no password."""
    try:
        load_pem_private_key(pem.strip().encode(), password=None)
    except Exception:  # noqa: BLE001 - as above
        return False
    return True


def read_key_set(document: Any) -> list[Key]:
    """Return the verification keys in a JSON Web Key Set, skipping unsupported types.

    Raises msgspec.ValidationError for an invalid document.
    """
    keys = []
    for row in msgspec.convert(document, _KeySet).keys[:MAX_KEYS]:
        # Anyone could sign with a published symmetric key.
        if row.get("use", "sig") != "sig" or row.get("kty") == "oct":
            continue
        # PyJWT infers the algorithm for every other curve.
        algorithm = "EdDSA" if row.get("crv") == "Ed448" else None
        try:
            public = jwt.PyJWK.from_dict(
                {k: v for k, v in row.items() if k != "alg"}, algorithm
            ).key
        except jwt.PyJWTError, ValueError, TypeError, KeyError:
            continue
        keys.append(Key(str(row.get("kid", "")), public))
    return keys


def key_id_of(token: str) -> str:
    """Return a JWT's `kid`, or "". Raises LoginDeniedError for a malformed JWT."""
    if len(token) > MAX_JWT:
        raise LoginDeniedError(f"the token is longer than {MAX_JWT} characters")
    try:
        return str(jwt.get_unverified_header(token).get("kid", ""))
    except jwt.PyJWTError as cause:
        raise LoginDeniedError("the token is not a signed JWT") from cause


def matching(keys: Sequence[Key], key_id: str) -> list[Key]:
    """Return the keys that could have signed a JWT with this `kid`."""
    matches = [key for key in keys if key.id == key_id] if key_id else list(keys)
    return matches or [key for key in keys if not key.id]


def verified(token: str, keys: Sequence[Key], algorithms: Sequence[str]) -> dict[str, Any]:
    """Verify a JWT's signature and return its claims, without checking timestamps or audiences.

    Raises UnknownKeyError or LoginDeniedError.
    """
    allowed = list(algorithms or DEFAULT_ALGORITHMS)
    algorithm = jwt.get_unverified_header(token).get("alg")
    if algorithm not in allowed:
        raise LoginDeniedError(
            f"the token is signed with {str(algorithm)[:20]!r}, but SigningAlgs allows only "
            f"{', '.join(allowed)}"
        )
    for key in keys:
        try:
            payload = jwt.PyJWS().decode(token, jwt.Key.load(key.public, algorithm))
        except (
            jwt.InvalidSignatureError,
            jwt.InvalidKeyError,
            TypeError,
            ValueError,
            AttributeError,
        ):
            # The wrong key, or a key type that does not match the algorithm.
            continue
        except jwt.PyJWTError as cause:
            raise LoginDeniedError("the token is not a signed JWT") from cause
        try:
            return msgspec.json.decode(payload, type=dict[str, Any])
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as cause:
            raise LoginDeniedError("the token has no claims") from cause
    raise UnknownKeyError("the token was not signed by any of the auth method's keys")
