"""The server side of an OIDC login: build the authorization URL, and exchange the code for an
identity.
"""

import base64
import hashlib
import re
from typing import Any
from urllib.parse import urlencode, urlsplit

import msgspec

from nomadpy.models.access.auth_method import AuthMethod, AuthMethodConfig
from nomadpy.models.access.login import CompleteAuthRequest
from nomadpy.pki.keyring import Keyring
from nomadpy.runtime.errors import InvalidRequestError, LoginDeniedError, ProviderError
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.long_work import RunBlocking
from nomadpy.server.kernel.web import WebReply, host_of
from nomadpy.server.organizations.login.claims import Raw, with_user_info
from nomadpy.server.organizations.login.client_authentication import prove_client
from nomadpy.server.organizations.login.identity import audiences_of, check_claims
from nomadpy.server.organizations.login.login_state import (
    EXPIRY_NS,
    LoginState,
    check_state,
    seal,
    unseal,
)
from nomadpy.server.organizations.login.providers import Discovery, Providers, discovery_ca

MAX_USED = 100_000
_SIGNED_JWT = re.compile(rb"[\w-]+\.[\w-]+\.[\w-]*")
_LOOPBACK = ("localhost", "127.0.0.1", "::1")


class OidcLogins:
    """Starts and completes OIDC logins."""

    def __init__(
        self, core: Core, keyring: Keyring, providers: Providers, run_blocking: RunBlocking
    ) -> None:
        self._core = core
        self._keyring = keyring
        self._providers = providers
        self._run_blocking = run_blocking
        self._used: dict[str, int] = {}

    async def auth_url(self, method: AuthMethod, redirect_uri: str, nonce: str) -> str:
        """Return the provider's authorization URL. Raises InvalidRequestError, ProviderError."""
        config, core = method.config or AuthMethodConfig(), self._core
        if not redirect_allowed(redirect_uri, config.allowed_redirect_uris or []):
            raise InvalidRequestError(
                f"unauthorized redirect_uri: {redirect_uri[:200]!r} is not in AllowedRedirectURIs of {method.name}"
            )
        provider = await self._providers.discovery(config)
        if not (provider.authorization_endpoint and provider.token_endpoint):
            raise ProviderError(
                f"{provider.issuer} does not support OIDC login: its discovery document lists no "
                "login endpoints"
            )
        pkce = config.oidc_enable_pkce or "S256" in (
            provider.code_challenge_methods_supported or []
        )
        verifier = _base64url(core.entropy.token_bytes(32)) if pkce else ""
        state = LoginState(
            id=core.entropy.uuid(),
            method=method.name,
            redirect_uri=redirect_uri,
            nonce=nonce,
            verifier=verifier,
            expires_ns=core.clock.now_ns() + EXPIRY_NS,
        )
        query = {
            "response_type": "code",
            "client_id": config.oidc_client_id,
            "redirect_uri": redirect_uri,
            "scope": " ".join(dict.fromkeys(["openid", *(config.oidc_scopes or [])])),
            "nonce": nonce,
            "state": seal(state, core.snapshot(), self._keyring, core.entropy),
        }
        if verifier:
            challenge = _base64url(hashlib.sha256(verifier.encode()).digest())
            query |= {"code_challenge": challenge, "code_challenge_method": "S256"}
        endpoint = provider.authorization_endpoint
        return f"{endpoint}{'&' if urlsplit(endpoint).query else '?'}{urlencode(query)}"

    async def identity(
        self, method: AuthMethod, request: CompleteAuthRequest
    ) -> tuple[Raw, LoginState]:
        """Return the user's verified claims and the login state, whose ID must be the request ID of the token write.

        Raises InvalidRequestError, LoginDeniedError or ProviderError.
        """
        config = method.config or AuthMethodConfig()
        state = self._state_of(method, request)
        provider = await self._providers.discovery(config)
        if request.iss and request.iss.rstrip("/") != provider.issuer.rstrip("/"):
            raise LoginDeniedError("the response came from a different identity provider")
        # RFC 9207, section 2.4: otherwise a mix-up attack only has to drop the parameter.
        if not request.iss and provider.authorization_response_iss_parameter_supported:
            raise LoginDeniedError(
                f"missing iss parameter: {host_of(provider.issuer)} sends it with every login; "
                "pass it from the callback URL as Iss"
            )
        tokens = await self._exchange(config, provider, request, state)
        claims = await self._id_token(config, provider, str(tokens.get("id_token", "")), state)
        access = tokens.get("access_token")
        if config.oidc_disable_user_info or not provider.userinfo_endpoint or not access:
            return claims, state
        return with_user_info(
            claims, await self._user_info(config, provider, access, claims)
        ), state

    def _state_of(self, method: AuthMethod, request: CompleteAuthRequest) -> LoginState:
        now_ns = self._core.clock.now_ns()
        state = unseal(request.state, self._core.snapshot(), self._keyring)
        check_state(
            state,
            method=method.name,
            redirect_uri=request.redirect_uri,
            nonce=request.client_nonce,
            now_ns=now_ns,
        )
        if state.id in self._used:
            raise used_twice()
        while self._used:
            oldest = next(iter(self._used))
            if self._used[oldest] > now_ns and len(self._used) < MAX_USED:
                break
            del self._used[oldest]
        self._used[state.id] = state.expires_ns
        return state

    async def _exchange(
        self,
        config: AuthMethodConfig,
        provider: Discovery,
        request: CompleteAuthRequest,
        state: LoginState,
    ) -> dict[str, Any]:
        """Exchange an authorization code for tokens."""
        core = self._core
        active = core.snapshot().active_root_key()
        proof = await self._run_blocking(
            prove_client,
            config,
            provider,
            root_key=None if active is None else self._keyring.open(active),
            now_ns=core.clock.now_ns(),
            token_id=core.entropy.uuid(),
        )
        form = {
            "grant_type": "authorization_code",
            "code": request.code,
            "redirect_uri": state.redirect_uri,
            **proof.form,
        }
        if state.verifier:
            form["code_verifier"] = state.verifier
        reply = await self._providers.web(
            provider.token_endpoint, ca_pem=discovery_ca(config), form=form, headers=proof.headers
        )
        if reply.status >= 500:
            raise ProviderError(
                f"{host_of(provider.token_endpoint)} returned status {reply.status}; try logging "
                "in again later"
            )
        tokens = _object(reply)
        if reply.status != 200 or "error" in tokens:
            description = " ".join(
                str(tokens[name])[:200] for name in ("error", "error_description") if name in tokens
            )
            raise LoginDeniedError(
                f"failed to exchange token with provider: {host_of(provider.token_endpoint)} "
                f"returned {description or f'status {reply.status}'}"
            )
        if not tokens.get("id_token"):
            raise ProviderError(f"{host_of(provider.token_endpoint)} did not return an ID token")
        return tokens

    async def _id_token(
        self, config: AuthMethodConfig, provider: Discovery, token: str, state: LoginState
    ) -> Raw:
        claims = await self._providers.claims(config, token)
        if claims.get("iss") != provider.issuer:
            raise LoginDeniedError(
                "invalid issuer (iss) claim: the ID token is from another provider"
            )
        client = config.oidc_client_id
        if client not in audiences_of(claims) or claims.get("azp", client) != client:
            raise LoginDeniedError(
                "invalid audience (aud) claim: the ID token is for another client"
            )
        if claims.get("nonce") != state.nonce:
            raise LoginDeniedError("invalid nonce claim: the ID token is from another login")
        # OpenID Connect Core 1.0, section 2, requires it. check_claims accepts a plain JWT without it.
        if not claims.get("exp"):
            raise LoginDeniedError(
                "missing expiration time (exp) claim: OpenID Connect requires it in an ID token; "
                "configure the identity provider to send it"
            )
        check_claims(config, claims, self._core.clock.now_ns())
        return claims

    async def _user_info(
        self, config: AuthMethodConfig, provider: Discovery, access: object, claims: Raw
    ) -> Raw:
        reply = await self._providers.web(
            provider.userinfo_endpoint,
            ca_pem=discovery_ca(config),
            headers={"Authorization": f"Bearer {access}"},
        )
        if reply.status == 200 and _SIGNED_JWT.fullmatch(body := reply.body.strip()):
            user_info = await self._signed_user_info(config, provider, body.decode())
        else:
            user_info = _object(reply)
        if reply.status != 200 or not user_info:
            raise ProviderError(
                f"failed to retrieve the user info claims: {host_of(provider.userinfo_endpoint)} "
                f"returned status {reply.status}; set OIDCDisableUserInfo to skip them"
            )
        if user_info.get("sub") != claims.get("sub"):
            raise LoginDeniedError("the user info and the ID token are for different users")
        return user_info

    async def _signed_user_info(
        self, config: AuthMethodConfig, provider: Discovery, token: str
    ) -> Raw:
        """Verify a UserInfo response that is a JWT (OpenID Connect Core 1.0, section 5.3.2)."""
        user_info = await self._providers.claims(config, token)
        if user_info.get("iss") != provider.issuer or config.oidc_client_id not in audiences_of(
            user_info
        ):
            raise LoginDeniedError(
                "invalid issuer (iss) or audience (aud) claim: the signed user info is from another provider "
                "or for another client"
            )
        return user_info


def used_twice() -> InvalidRequestError:
    """Return the error for a login that was already completed."""
    return InvalidRequestError(
        "this login has already been completed; log in again with `nomadpy login`"
    )


def redirect_allowed(uri: str, allowed: list[str]) -> bool:
    """Whether a redirect URI is allowed. Loopback addresses can use any port (RFC 8252, 7.3)."""
    if uri in allowed:
        return True
    try:
        parts = urlsplit(uri)
        if parts.hostname not in _LOOPBACK or parts.scheme != "http" or parts.username:
            return False
        return any(
            (parts.scheme, parts.hostname, parts.path, parts.query, parts.fragment)
            == (other.scheme, other.hostname, other.path, other.query, other.fragment)
            for other in map(urlsplit, allowed)
        )
    except ValueError:
        return False


def _object(reply: WebReply) -> dict[str, Any]:
    """A JSON object, {} for anything else."""
    try:
        return msgspec.json.decode(reply.body, type=dict[str, Any])
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
        return {}


def _base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")
