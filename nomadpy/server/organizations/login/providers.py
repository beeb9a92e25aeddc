"""Fetch and cache identity providers' discovery documents and keys.

Providers rotate keys, so an unknown key triggers a refetch. This happens at most once per
REFETCH_S, so tokens with bogus key IDs cannot flood the provider.
"""

import asyncio
from collections.abc import Callable
from typing import Any
from urllib.parse import urlsplit

import msgspec

from nomadpy.config.urls import is_web_url
from nomadpy.models.access.auth_method import AuthMethodConfig
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.errors import ProviderError
from nomadpy.server.kernel.web import Web, host_of
from nomadpy.server.organizations.login.keys import (
    UnknownKeyError,
    key_id_of,
    matching,
    read_key_set,
    read_pem,
    verified,
)

KEEP_S = 3600.0
REFETCH_S = 10.0
"""The minimum interval between fetches of the same document, including after a failure."""
MAX_DOCUMENTS = 256


class Discovery(msgspec.Struct, frozen=True):
    """The fields of a discovery document that a login needs."""

    issuer: str
    jwks_uri: str
    authorization_endpoint: str = ""
    token_endpoint: str = ""
    userinfo_endpoint: str = ""
    code_challenge_methods_supported: list[str] | None = None
    token_endpoint_auth_methods_supported: list[str] | None = None
    authorization_response_iss_parameter_supported: bool | None = None


class _CachedDocument(msgspec.Struct):
    """A cached document. `error` is set if the last fetch failed; the previous copy is used until
    it expires.
    """

    value: Any = None
    error: str = ""
    fetched_s: float = -KEEP_S
    tried_s: float = -KEEP_S

    def good(self, now_s: float) -> bool:
        """Whether there is a document that may still be used."""
        return self.value is not None and now_s - self.fetched_s < KEEP_S


class Providers:
    """Caches the documents of every provider used for a login."""

    def __init__(self, web: Web, clock: Clock) -> None:
        self.web = web
        self._clock = clock
        self._cache: dict[tuple[str, str], _CachedDocument] = {}
        self._locks: dict[tuple[str, str], asyncio.Lock] = {}

    async def discovery(self, config: AuthMethodConfig) -> Discovery:
        """Return the provider's discovery document. Raises ProviderError."""
        issuer = config.oidc_discovery_url.rstrip("/").removesuffix(
            "/.well-known/openid-configuration"
        )

        def read(document: Any) -> Discovery:
            parsed = msgspec.convert(document, Discovery)
            if parsed.issuer.rstrip("/") != issuer:
                raise ValueError(f"its issuer is {parsed.issuer[:200]}, not {issuer}")
            for url in (
                parsed.jwks_uri,
                parsed.authorization_endpoint,
                parsed.token_endpoint,
                parsed.userinfo_endpoint,
            ):
                if url and not (is_web_url(url) and _same_scheme(url, issuer)):
                    raise ValueError(
                        f"it lists {url[:200]}, whose scheme differs from the issuer's"
                    )
            return parsed

        url = f"{issuer}/.well-known/openid-configuration"
        return await self._document(url, discovery_ca(config), read)

    async def claims(self, config: AuthMethodConfig, token: str) -> dict[str, Any]:
        """Verify a JWT with the auth method's keys and return its claims, without checking timestamps or audiences.

        Raises LoginDeniedError or ProviderError.
        """
        key_id, algorithms = key_id_of(token), config.signing_algs or []
        if config.jwt_validation_pub_keys:
            fixed = [read_pem(pem) for pem in config.jwt_validation_pub_keys]
            return verified(token, fixed, algorithms)
        url, ca_pem = config.jwks_url, config.jwks_ca_cert
        if not url:
            url, ca_pem = (await self.discovery(config)).jwks_uri, discovery_ca(config)
        keys = await self._document(url, ca_pem, read_key_set)
        try:
            return verified(token, matching(keys, key_id), algorithms)
        except UnknownKeyError:
            keys = await self._document(url, ca_pem, read_key_set, refresh=True)
        try:
            return verified(token, matching(keys, key_id), algorithms)
        except UnknownKeyError as cause:
            raise UnknownKeyError(
                f"the token was not signed by any key published by {host_of(url)} (key ID "
                f"{key_id[:100]!r})"
            ) from cause

    async def _document[T](
        self, url: str, ca_pem: str, read: Callable[[Any], T], *, refresh: bool = False
    ) -> T:
        """Return a document parsed by `read`, which raises ValueError. `refresh` bypasses the cache."""
        name = (url, ca_pem)
        # Concurrent callers share the result of the fetch in progress.
        async with self._locks.setdefault(name, asyncio.Lock()):
            cached, now_s = self._cache.get(name) or _CachedDocument(), self._clock.monotonic()
            if (refresh or not cached.good(now_s)) and now_s - cached.tried_s >= REFETCH_S:
                cached.tried_s, cached.error = now_s, ""
                try:
                    cached.value = await self._fetch(url, ca_pem, read)
                    cached.fetched_s = now_s
                except ProviderError as error:
                    cached.error = error.message
                self._keep(name, cached)
        if cached.error and (refresh or not cached.good(now_s)):
            raise ProviderError(cached.error)
        value: T = cached.value
        return value

    def _keep(self, name: tuple[str, str], kept: _CachedDocument) -> None:
        self._cache.pop(name, None)
        self._cache[name] = kept
        while len(self._cache) > MAX_DOCUMENTS:
            oldest = next(iter(self._cache))
            del self._cache[oldest]
            self._locks.pop(oldest, None)

    async def _fetch[T](self, url: str, ca_pem: str, read: Callable[[Any], T]) -> T:
        reply = await self.web(url, ca_pem=ca_pem)
        if reply.status != 200:
            raise ProviderError(f"the identity provider returned status {reply.status} for {url}")
        try:
            return read(msgspec.json.decode(reply.body))
        except (msgspec.MsgspecError, ValueError, RecursionError) as cause:
            raise ProviderError(
                f"the identity provider returned an invalid document at {url}: {cause}"
            ) from cause


def discovery_ca(config: AuthMethodConfig) -> str:
    """Return the CAs for requests to an OIDCDiscoveryURL, as one PEM."""
    return "\n".join(config.discovery_ca_pem or [])


def _same_scheme(url: str, other: str) -> bool:
    return urlsplit(url).scheme == urlsplit(other).scheme
