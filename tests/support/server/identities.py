"""A fake identity provider: signing keys and published documents."""

from typing import Any

import jwt
import msgspec
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from nomadpy.runtime.errors import ProviderError
from nomadpy.server.kernel.web import WebReply

ISSUER = "https://idp.example"
KEYS_URL = f"{ISSUER}/keys"


class Signer:
    """One key of a provider."""

    def __init__(self, key_id: str = "k1") -> None:
        self.key_id = key_id
        self.private = ec.generate_private_key(ec.SECP256R1())

    @property
    def pem(self) -> str:
        public = self.private.public_key()
        return public.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()

    @property
    def jwk(self) -> dict[str, Any]:
        jwk = jwt.algorithms.ECAlgorithm.to_jwk(self.private.public_key(), as_dict=True)
        return {**jwk, "kid": self.key_id, "use": "sig"}

    def sign(self, claims: dict[str, Any]) -> str:
        return jwt.encode(claims, jwt.Key.load(self.private, "ES256"), headers={"kid": self.key_id})


class FakeWeb:
    """Serves a table of URLs and counts requests. Set `down` to simulate an outage."""

    def __init__(self, documents: dict[str, Any]) -> None:
        self.documents = documents
        self.requests: list[str] = []
        self.down = False

    async def __call__(self, url: str, **_: Any) -> WebReply:
        self.requests.append(url)
        if self.down:
            raise ProviderError("the identity provider idp.example cannot be reached: refused")
        document = self.documents.get(url)
        return WebReply(404 if document is None else 200, msgspec.json.encode(document))
