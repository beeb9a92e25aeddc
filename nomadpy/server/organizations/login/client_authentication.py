"""Authenticate this cluster to a provider during the code exchange, with a client secret or a
signed assertion.
"""

import base64
import hashlib
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from urllib.parse import quote

import jwt
import msgspec
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from nomadpy.models.access.auth_method import AssertionKey, AuthMethodConfig, ClientAssertion
from nomadpy.models.access.root_key import RootKey
from nomadpy.pki.certificate_authority import UNREADABLE
from nomadpy.pki.pem import plain_pem
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.server.organizations.login.providers import Discovery

ASSERTION_TYPE = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer"
ASSERTION_S = 300
MAX_FILE = 65_536


class Proof(msgspec.Struct, frozen=True):
    """The credentials to add to the request. They are hidden from the repr."""

    form: dict[str, str] = {}
    headers: dict[str, str] = {}

    def __repr__(self) -> str:
        return "Proof()"


def prove_client(
    config: AuthMethodConfig,
    provider: Discovery,
    *,
    root_key: RootKey | None,
    now_ns: int,
    token_id: str,
) -> Proof:
    """Return the client credentials that the auth method requires, reading any files that it names.

    root_key: the decrypted signing key, for the key source `nomad`. token_id: a new UUID. Raises InvalidRequestError
    for an unusable key.
    """
    assertion = config.oidc_client_assertion
    if assertion is not None:
        signed = _signed(config, assertion, root_key, now_ns // 1_000_000_000, token_id)
        form = {"client_id": config.oidc_client_id, "client_assertion_type": ASSERTION_TYPE}
        return Proof(form={**form, "client_assertion": signed})
    if not config.oidc_client_secret:
        return Proof(form={"client_id": config.oidc_client_id})
    methods = provider.token_endpoint_auth_methods_supported or ["client_secret_basic"]
    if "client_secret_basic" not in methods and "client_secret_post" in methods:
        return Proof(
            form={
                "client_id": config.oidc_client_id,
                "client_secret": config.oidc_client_secret,
            }
        )
    pair = ":".join(quote(t, safe="") for t in (config.oidc_client_id, config.oidc_client_secret))
    return Proof(headers={"Authorization": f"Basic {base64.b64encode(pair.encode()).decode()}"})


def _signed(
    config: AuthMethodConfig,
    assertion: ClientAssertion,
    root_key: RootKey | None,
    now_s: int,
    token_id: str,
) -> str:
    claims = {
        "iss": config.oidc_client_id,
        "sub": config.oidc_client_id,
        "aud": assertion.audience or [config.oidc_discovery_url],
        "jti": token_id,
        "iat": now_s,
        "nbf": now_s,
        "exp": now_s + ASSERTION_S,
    }
    headers: dict[str, Any] = dict(assertion.extra_headers or {})
    key: str | bytes
    if assertion.key_source == "client_secret":
        key, algorithm = config.oidc_client_secret, assertion.key_algorithm or "HS256"
    elif assertion.key_source == "nomad":
        if root_key is None:
            raise InvalidRequestError("the cluster has no root key yet; try again", status=500)
        key, algorithm = root_key.signing_key_pem, "RS256"
        headers["kid"] = root_key.key_id
    else:
        private = assertion.private_key or AssertionKey()
        key = private.pem_key or _read(private.pem_key_file, "PemKeyFile")
        algorithm = assertion.key_algorithm or "RS256"
        headers |= _key_headers(private)
    return _encode(claims, key, algorithm, headers)


def _encode(
    claims: dict[str, Any], key: str | bytes, algorithm: str, headers: Mapping[str, Any]
) -> str:
    try:
        return jwt.encode(claims, jwt.Key.load(key, algorithm), headers=dict(headers))
    except jwt.PyJWTError, ValueError, TypeError, AttributeError:
        # Omit the cause, because its text may quote the key.
        raise InvalidRequestError(
            f"the OIDCClientAssertion key cannot sign with {algorithm}; check the auth method",
            status=500,
        ) from None


def _key_headers(private: AssertionKey) -> dict[str, str]:
    """Return the headers that identify the public key to the provider."""
    if private.key_id:
        return {private.key_id_header or "kid": private.key_id}
    pem = private.pem_cert or _read(private.pem_cert_file, "PemCertFile")
    try:
        der = x509.load_pem_x509_certificate(pem.encode()).public_bytes(Encoding.DER)
    except UNREADABLE as cause:
        raise InvalidRequestError(
            "the OIDCClientAssertion certificate is not a valid PEM certificate", status=500
        ) from cause
    header = private.key_id_header or "x5t#S256"
    if header == "x5t#S256":
        digest = hashlib.sha256(der).digest()
    else:
        # The thumbprint of RFC 7515 is SHA-1; it names the key and protects nothing.
        digest = hashlib.sha1(der, usedforsecurity=False).digest()
    return {header: base64.urlsafe_b64encode(digest).decode().rstrip("=")}


def _read(path: str, field: str) -> str:
    try:
        with Path(path).open("rb") as file:
            return plain_pem(file.read(MAX_FILE)).decode("ascii")
    except (OSError, ValueError) as cause:
        reason = cause.strerror if isinstance(cause, OSError) else "not a text file"
        raise InvalidRequestError(
            f"cannot read OIDCClientAssertion {field} {path} on the leader: {reason}",
            status=500,
        ) from cause
