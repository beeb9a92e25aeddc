"""ACL.Login, ACL.OIDCAuthURL and ACL.OIDCCompleteAuth: exchange an external identity for an ACL
token.
"""

import asyncio
import hashlib
from collections.abc import Awaitable, Iterator
from contextlib import contextmanager

from nomadpy.feature_state.auth_methods import acl_auth_method
from nomadpy.fsm import commands
from nomadpy.jobspec.validation.error_list import format_errors
from nomadpy.models.access.acl import Token
from nomadpy.models.access.auth_method import GLOBAL, JWT, OIDC, AuthMethod, AuthMethodConfig
from nomadpy.models.access.login import AuthURL, CompleteAuth, Login
from nomadpy.models.envelope import Answer
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import logins
from nomadpy.runtime import logs
from nomadpy.runtime.errors import (
    InvalidRequestError,
    LoginDeniedError,
    NotFoundError,
    ProviderError,
)
from nomadpy.server.access.access_control.guards import digest, registration
from nomadpy.server.access.access_control.token_validation import shown_token
from nomadpy.server.kernel.endpoint_base import Services, created_at, written
from nomadpy.server.kernel.long_work import RunBlocking
from nomadpy.server.kernel.web import Web
from nomadpy.server.organizations.login.binding import bind, token_name
from nomadpy.server.organizations.login.claims import Raw, map_claims
from nomadpy.server.organizations.login.identity import check_claims
from nomadpy.server.organizations.login.oidc import OidcLogins, used_twice
from nomadpy.server.organizations.login.providers import Providers

log = logs.get(__name__)

LOGIN_S = 30.0
"""The total timeout for one login's provider requests."""
MAX_FIELD = 4096


class Logins:
    """Login handlers. They run on the leader, which contacts the identity providers."""

    def __init__(self, services: Services, run_blocking: RunBlocking, web: Web) -> None:
        """run_blocking: runs a function off the event loop. web: calls to identity providers."""
        self._core = services.core
        self.providers = Providers(web, services.core.clock)
        self._oidc = OidcLogins(services.core, services.keyring, self.providers, run_blocking)
        register = registration(services)
        register(logins.LOGIN, self.login)
        register(logins.AUTH_URL, self.auth_url)
        register(logins.COMPLETE_AUTH, self.complete_auth)

    async def login(self, _: CallContext, request: Login) -> Answer:
        """Exchange a JWT for a token. A retried request gets the same token."""
        body = request.request
        _check_required(
            "login", {"auth method name": body.auth_method_name, "login token": body.login_token}
        )
        method = self._method(body.auth_method_name, JWT)
        config = method.config or AuthMethodConfig()
        # Bound to the JWT, so nobody else can get this token by reusing the request ID.
        name = f"login {request.options.request_id} {method.name} {body.login_token}"
        with _logging_denials(method):
            claims = await _with_timeout(self.providers.claims(config, body.login_token))
            check_claims(config, claims, self._core.clock.now_ns())
            return await self._issue_token(
                method, claims, hashlib.sha256(name.encode()).hexdigest()
            )

    async def auth_url(self, _: CallContext, request: AuthURL) -> Answer:
        """Return the URL where the user logs in."""
        body = request.request
        fields = {
            "auth method name": body.auth_method_name,
            "client nonce": body.client_nonce,
            "redirect URI": body.redirect_uri,
        }
        _check_required("OIDC auth-url", fields, max_length=1024)
        method = self._method(body.auth_method_name, OIDC)
        with _logging_denials(method):
            url = await _with_timeout(
                self._oidc.auth_url(method, body.redirect_uri, body.client_nonce)
            )
        return written({"AuthURL": url})

    async def complete_auth(self, _: CallContext, request: CompleteAuth) -> Answer:
        """Exchange the provider's authorization code for a token."""
        body = request.request
        fields = {
            "auth method name": body.auth_method_name,
            "client nonce": body.client_nonce,
            "state": body.state,
            "code": body.code,
            "redirect URI": body.redirect_uri,
        }
        _check_required("OIDC complete-auth", fields)
        method = self._method(body.auth_method_name, OIDC)
        with _logging_denials(method):
            claims, state = await _with_timeout(self._oidc.identity(method, body))
            return await self._issue_token(method, claims, f"oidc login {state.id}", once=True)

    # -- helpers --

    def _method(self, name: str, kind: str) -> AuthMethod:
        method = acl_auth_method(self._core.snapshot(), name)
        if method is None:
            raise InvalidRequestError(f'auth-method "{name[:200]}" not found')
        if method.type != kind:
            raise InvalidRequestError(f"unsupported auth-method type: {method.type}")
        return method

    async def _issue_token(
        self, method: AuthMethod, raw: Raw, request_id: str, *, once: bool = False
    ) -> Answer:
        """Create the token that the binding rules grant. With `once`, reject a repeated request."""
        core = self._core
        snapshot = core.snapshot()
        claims = map_claims(method.config or AuthMethodConfig(), raw)
        if method.config is not None and method.config.verbose_logging:
            log.info(
                "login claims",
                method=method.name,
                claims=" ".join(sorted(raw))[:MAX_FIELD],
                values=" ".join(sorted(claims.value)),
                lists=" ".join(sorted(claims.lists)),
            )
        bindings = bind(snapshot, method, claims)
        if not bindings:
            raise InvalidRequestError("no role or policy bindings matched")
        now_ns, name = core.clock.now_ns(), token_name(method, claims)
        # The server limit may have been lowered since the method was written.
        ttl = min(method.max_token_ttl, int(core.settings.token_max_ttl_s * 1e9))
        is_global, kind = method.token_locality == GLOBAL, "client"
        if bindings.management:
            kind = "management"
        token = Token(
            accessor_id=core.entropy.uuid(),
            secret_id=core.entropy.uuid(),
            type="management" if bindings.management else "client",
            name=name,
            policies=bindings.policies,
            roles=bindings.roles,
            is_global=is_global,
            create_time=now_ns,
            expires_ns=now_ns + ttl,
            ttl=ttl,
            hash=digest([name, kind, bindings.policies, is_global, bindings.roles]),
        )
        applied = await core.propose(commands.ACLTokenUpsert(tokens=[token]), request_id=request_id)
        snapshot = core.snapshot()
        stored = snapshot.acl_token(token.accessor_id)
        if stored is None and once:
            raise used_twice()
        if stored is None:
            stored = next(iter(created_at(snapshot.acl_tokens_by_age(), applied.index)), None)
        if stored is None:
            raise NotFoundError("ACL token not found")
        log.info("login succeeded", method=method.name, accessor_id=stored.accessor_id)
        return written(shown_token(snapshot, stored), applied.index)


@contextmanager
def _logging_denials(method: AuthMethod) -> Iterator[None]:
    """Log why logins fail, so that operators can help their users."""
    try:
        yield
    except (InvalidRequestError, LoginDeniedError, ProviderError) as error:
        log.info("login denied", method=method.name, reason=error.message)
        raise


def _check_required(label: str, fields: dict[str, str], *, max_length: int = MAX_FIELD) -> None:
    """Raise InvalidRequestError that names the fields that are missing or too long."""
    problems = [f"missing {name}" for name, text in fields.items() if not text]
    problems += [
        f"{name} longer than {max_length}"
        for name, text in fields.items()
        if len(text) > max_length and name not in ("login token", "state")
    ]
    if problems:
        raise InvalidRequestError(f"invalid {label} request: {format_errors(problems)}")


async def _with_timeout[T](work: Awaitable[T]) -> T:
    try:
        async with asyncio.timeout(LOGIN_S):
            return await work
    except TimeoutError as cause:
        raise ProviderError(
            f"the identity provider did not respond within {LOGIN_S:g} seconds"
        ) from cause
