"""OIDC redirect URIs and client authentication."""

import base64
import hashlib
from pathlib import Path

import jwt
import msgspec
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from nomadpy.models.access.auth_method import (
    AssertionKey,
    AuthMethod,
    AuthMethodConfig,
    ClientAssertion,
)
from nomadpy.pki.issuing import write_ca
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.server.organizations.login.client_authentication import (
    ASSERTION_TYPE,
    Proof,
    prove_client,
)
from nomadpy.server.organizations.login.method_rules import method_errors
from nomadpy.server.organizations.login.oidc import redirect_allowed
from nomadpy.server.organizations.login.providers import Discovery

PROVIDER = Discovery(issuer="https://idp.example", jwks_uri="https://idp.example/keys")
ALLOWED = ["http://localhost:4649/oidc/callback", "https://nomad.example/ui/settings/tokens"]


@pytest.mark.parametrize(
    ("uri", "allowed"),
    [
        ("http://localhost:4649/oidc/callback", True),
        ("http://localhost:50000/oidc/callback", True),
        ("https://nomad.example/ui/settings/tokens", True),
        ("http://localhost:4649/other", False),
        ("http://127.0.0.1:4649/oidc/callback", False),
        ("https://localhost:4649/oidc/callback", False),
        ("http://localhost:4649/oidc/callback?to=evil", False),
        ("http://localhost@evil.example/oidc/callback", False),
        ("http://x@localhost:4649/oidc/callback", False),
        ("http://localhost.evil.example/oidc/callback", False),
        ("https://nomad.example:444/ui/settings/tokens", False),
        ("https://nomad.example/ui/settings/tokens/more", False),
        ("http://[::1", False),
        ("", False),
    ],
)
def test_redirect_uri_must_be_allowed_but_loopback_ports_may_vary(uri: str, allowed: bool) -> None:
    assert redirect_allowed(uri, ALLOWED) is allowed


def proof(config: AuthMethodConfig, provider: Discovery = PROVIDER) -> Proof:
    return prove_client(config, provider, root_key=None, now_ns=10**18, token_id="t1")


def test_client_secret_is_sent_as_the_provider_requires() -> None:
    config = AuthMethodConfig(oidc_client_id="a b", oidc_client_secret="c:d")
    (value,) = proof(config).headers.values()
    assert base64.b64decode(value.removeprefix("Basic ")) == b"a%20b:c%3Ad"
    post = msgspec.structs.replace(
        PROVIDER, token_endpoint_auth_methods_supported=["client_secret_post"]
    )
    credentials = proof(config, post)
    assert (credentials.form, credentials.headers) == (
        {"client_id": "a b", "client_secret": "c:d"},
        {},
    )
    assert "c:d" not in repr(credentials)
    assert proof(AuthMethodConfig(oidc_client_id="public")).form == {"client_id": "public"}


def test_an_assertion_names_its_key_by_the_certificate(tmp_path: Path) -> None:
    certificate, key = write_ca(tmp_path, now_ns=SystemClock().now_ns())
    private = AssertionKey(pem_key_file=str(key), pem_cert_file=str(certificate))
    assertion = ClientAssertion(
        key_source="private_key", key_algorithm="ES256", private_key=private
    )
    config = AuthMethodConfig(
        oidc_client_id="nomad",
        oidc_discovery_url="https://idp.example",
        oidc_client_assertion=assertion,
    )
    form = proof(config).form
    assert form["client_assertion_type"] == ASSERTION_TYPE
    pem = x509.load_pem_x509_certificate(certificate.read_bytes())
    digest = hashlib.sha256(pem.public_bytes(Encoding.DER)).digest()
    header = jwt.get_unverified_header(form["client_assertion"])
    assert header["x5t#S256"] == base64.urlsafe_b64encode(digest).decode().rstrip("=")
    claims = jwt.decode(
        form["client_assertion"],
        jwt.Key.load(pem.public_key(), "ES256"),
        algorithms=["ES256"],
        audience="https://idp.example",
        options={"verify_exp": False, "verify_iat": False, "verify_nbf": False},
    )
    assert (claims["iss"], claims["sub"], claims["jti"]) == ("nomad", "nomad", "t1")

    key.unlink()
    with pytest.raises(
        InvalidRequestError, match=r"cannot read OIDCClientAssertion .* on the leader"
    ):
        proof(config)


def test_an_assertion_that_cannot_be_signed_is_rejected_immediately() -> None:
    def faults(**fields: object) -> str:
        config = AuthMethodConfig(
            oidc_discovery_url="https://idp.example",
            oidc_client_id="nomad",
            allowed_redirect_uris=ALLOWED,
            oidc_client_assertion=ClientAssertion(**fields),  # type: ignore[arg-type]
        )
        method = AuthMethod(
            name="sso", type="OIDC", token_locality="local", max_token_ttl=1, config=config
        )
        return " ".join(method_errors(method, 1, 1))

    assert faults(key_source="nomad") == ""
    assert "KeySource must be one of" in faults(key_source="vault")
    assert "requires OIDCClientSecret" in faults(key_source="client_secret")
    assert "missing PemKey or PemKeyFile" in faults(key_source="private_key")
    assert "KeyAlgorithm must be one of RS256" in faults(key_source="nomad", key_algorithm="HS256")
    bad = AssertionKey(pem_key="nonsense", key_id="k")
    assert "PemKey is not an unencrypted PEM private key" in faults(
        key_source="private_key", private_key=bad
    )
    twice = AssertionKey(pem_key_file="key", key_id="k", pem_cert="c")
    errors = faults(key_source="private_key", private_key=twice)
    assert "only one of PemCert, PemCertFile, or KeyID" in errors
    assert "must be an absolute path" in errors
