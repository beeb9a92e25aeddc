"""Sign and verify the JWTs that identify tasks and nodes.

The claims and key set match Nomad's: `sub` is REGION:NAMESPACE:JOB:GROUP:TASK:IDENTITY, the
algorithm is RS256, and keys are published at `/.well-known/jwks.json`.
"""

import base64
import functools
from collections.abc import Iterable, Mapping
from typing import Any

import jwt
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from nomadpy.models.access.root_key import RootKey
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.calls import SignedIdentity
from nomadpy.models.jobs.task_blocks import WorkloadIdentity
from nomadpy.models.nodes.node import Node
from nomadpy.runtime.errors import ConfigError, PermissionDeniedError
from nomadpy.runtime.units import SECOND

DEFAULT_IDENTITY = "default"
DEFAULT_AUDIENCE = "nomadproject.io"
INTRODUCTION = "node-introduction"
ALGORITHM = "RS256"
KEY_BITS = 2048


# Allow for clock skew on the verifier, with the same leeway as Nomad.
LEEWAY_S = 60


class SigningKey:
    """A key that signs identities. Parsing the PEM takes a millisecond, so reuse the object."""

    def __init__(self, key_id: str, private: rsa.RSAPrivateKey) -> None:
        self.key_id = key_id
        self._private = private

    def __repr__(self) -> str:
        return f"SigningKey({self.key_id!r})"

    @classmethod
    def load(cls, key_id: str, pem: bytes) -> SigningKey:
        """Load a RootKey's PEM. Raises ConfigError if it is not an RSA key."""
        try:
            # The key comes from our own state, so skip the 50 ms validation.
            private = serialization.load_pem_private_key(
                pem, password=None, unsafe_skip_rsa_key_validation=True
            )
        except (ValueError, TypeError, UnsupportedAlgorithm) as cause:
            raise ConfigError(f"root key {key_id}: no usable signing key: {cause}") from cause
        if not isinstance(private, rsa.RSAPrivateKey):
            raise ConfigError(f"root key {key_id}: the signing key is not RSA")
        return cls(key_id, private)

    @classmethod
    def create(cls, key_id: str) -> SigningKey:
        """Generate a key. This takes a few hundred milliseconds of CPU time, so servers call it in a thread."""
        return cls(key_id, rsa.generate_private_key(public_exponent=65537, key_size=KEY_BITS))

    def pem(self) -> bytes:
        """The private key as PKCS#8 PEM. Store it only in the replicated state."""
        return self._private.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        )

    def sign(self, claims: Mapping[str, Any]) -> str:
        """The claims as a compact JWT whose header names this key."""
        key = jwt.Key.load(self._private, ALGORITHM)
        return jwt.encode(dict(claims), key, headers={"kid": self.key_id})

    def public(self) -> rsa.RSAPublicKey:
        """The public key that verifies signatures."""
        return self._private.public_key()

    def public_jwk(self) -> dict[str, str]:
        """The public key as a member of a JWKS, with the members Nomad publishes."""
        numbers = self.public().public_numbers()
        return {
            "use": "sig",
            "kty": "RSA",
            "kid": self.key_id,
            "alg": ALGORITHM,
            "n": _base64url(numbers.n),
            "e": _base64url(numbers.e),
        }


def signing_key(root: RootKey) -> SigningKey:
    """Return a root key's signing key. The parsed key is cached."""
    return _load_cached(root.key_id, root.signing_key_pem)


@functools.lru_cache(maxsize=16)
def _load_cached(key_id: str, pem: bytes) -> SigningKey:
    return SigningKey.load(key_id, pem)


def sign_identity(
    key: RootKey,
    *,
    region: str,
    alloc: Allocation,
    task: str,
    identity: WorkloadIdentity,
    now_ns: int,
    token_id: str,
    issuer: str = "",
    extra: Mapping[str, Any] | None = None,
) -> SignedIdentity:
    """Sign the token for one of a task's identities.

    token_id: a new UUID (`jti`). A TTL of 0 never expires. The audience defaults to Nomad's. A single audience is
    encoded as a string, and several as a list. extra: additional claims, which never override the built-in ones.
    """
    name = identity.name or DEFAULT_IDENTITY
    audience = identity.audience or [DEFAULT_AUDIENCE]
    now = now_ns // SECOND
    # Roles in Vault or AWS are bound to the parent of dispatched and periodic jobs, whose own IDs change with each run.
    job_id = (alloc.job.parent_id if alloc.job is not None else "") or alloc.job_id
    subject = (region, alloc.namespace, job_id, alloc.task_group, task, name)
    claims: dict[str, Any] = {
        **(extra or {}),
        "aud": audience[0] if len(audience) == 1 else audience,
        "iat": now,
        "jti": token_id,
        "nbf": now,
        "nomad_allocation_id": alloc.id,
        "nomad_job_id": job_id,
        "nomad_namespace": alloc.namespace,
        "sub": ":".join(subject),
    }
    if identity.service_name:
        claims["nomad_service"] = identity.service_name
    else:
        claims["nomad_task"] = task
    if issuer:
        claims["iss"] = issuer
    expires = 0
    if identity.ttl > 0:
        # Never expire in the second it was issued, however short the TTL.
        claims["exp"] = expires = now + max(1, identity.ttl // SECOND)
    token = signing_key(key).sign(claims)
    return SignedIdentity(name=name, jwt=token, expires_ns=expires * SECOND)


def sign_node_identity(
    key: RootKey, node: Node, *, region: str, ttl_ns: int, now_ns: int, token_id: str
) -> str:
    """Sign a node's identity token."""
    subject = ("node", region, node.node_pool, node.id, DEFAULT_IDENTITY)
    facts = {
        **({"nomad_node_class": node.node_class} if node.node_class else {}),
        "nomad_node_datacenter": node.datacenter,
        "nomad_node_id": node.id,
        "nomad_node_pool": node.node_pool,
    }
    return _sign(key, subject, facts, ttl_ns=ttl_ns, now_ns=now_ns, token_id=token_id)


def sign_introduction(
    key: RootKey,
    *,
    region: str,
    node_name: str,
    node_pool: str,
    ttl_ns: int,
    now_ns: int,
    token_id: str,
) -> str:
    """Sign a token that lets a new node register in this pool under this name, or any name if it is ""."""
    subject = (INTRODUCTION, region, node_pool, node_name, DEFAULT_IDENTITY)
    facts = {"nomad_node_name": node_name, "nomad_node_pool": node_pool}
    return _sign(key, subject, facts, ttl_ns=ttl_ns, now_ns=now_ns, token_id=token_id)


def _sign(
    key: RootKey,
    subject: tuple[str, ...],
    facts: Mapping[str, str],
    *,
    ttl_ns: int,
    now_ns: int,
    token_id: str,
) -> str:
    now = now_ns // SECOND
    claims = {
        **facts,
        "aud": DEFAULT_AUDIENCE,
        "exp": now + max(1, ttl_ns // SECOND),
        "iat": now,
        "jti": token_id,
        "nbf": now,
        "sub": ":".join(subject),
    }
    return signing_key(key).sign(claims)


def verify_identity(
    token: str, keys: Iterable[RootKey], *, now_ns: int, audience: str = DEFAULT_AUDIENCE
) -> dict[str, Any]:
    """Return the claims of a currently valid token for `audience` that one of `keys` signed.

    Raises PermissionDeniedError otherwise, without revealing why.
    """
    try:
        key_id = jwt.get_unverified_header(token).get("kid")
        key = next(known for known in keys if known.key_id == key_id)
        claims: dict[str, Any] = jwt.decode(
            token,
            jwt.Key.load(signing_key(key).public(), ALGORITHM),
            audience=audience,
            # Time is an input here; PyJWT would read the system's clock.
            options={"verify_exp": False, "verify_nbf": False, "verify_iat": False},
        )
        now = now_ns // SECOND
        # An identity without an expiry is never renewed, so it must work even if its signer's clock was ahead.
        if "exp" in claims:
            is_early = now < int(claims["nbf"]) - LEEWAY_S
            has_expired = now > int(claims["exp"]) + LEEWAY_S
            if is_early or has_expired:
                raise PermissionDeniedError()
    except (jwt.PyJWTError, StopIteration, ValueError, TypeError, KeyError) as cause:
        raise PermissionDeniedError() from cause
    return claims


def jwks(keys: Iterable[RootKey]) -> dict[str, list[dict[str, str]]]:
    """The JSON Web Key Set of all keys that may have signed a token still in use."""
    return {"keys": [signing_key(key).public_jwk() for key in keys]}


def discovery_document(issuer: str) -> dict[str, Any]:
    """Return the OpenID Provider metadata that verifiers read to find the keys."""
    return {
        "id_token_signing_alg_values_supported": [ALGORITHM],
        "issuer": issuer,
        "jwks_uri": f"{issuer.rstrip('/')}/.well-known/jwks.json",
        "response_types_supported": ["code"],
        "subject_types_supported": ["public"],
    }


def _base64url(number: int) -> str:
    encoded = number.to_bytes((number.bit_length() + 7) // 8, "big")
    return base64.urlsafe_b64encode(encoded).rstrip(b"=").decode()
