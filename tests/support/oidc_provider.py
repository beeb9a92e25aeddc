"""An Authlib OpenID provider on loopback that requires PKCE, with test users, clients and a simulated browser."""

import http.client
import logging
import threading
import time
import urllib.parse
from collections.abc import Iterator
from contextlib import contextmanager
from types import SimpleNamespace
from typing import Any

import flask
import werkzeug.serving
from authlib.integrations.flask_oauth2 import AuthorizationServer, ResourceProtector
from authlib.oauth2.rfc6749 import AuthorizationSessionMixin, grants
from authlib.oauth2.rfc6749.models import ClientMixin, TokenMixin
from authlib.oauth2.rfc6750 import BearerTokenValidator
from authlib.oauth2.rfc7523 import JWTBearerClientAssertion
from authlib.oauth2.rfc7636 import CodeChallenge
from authlib.oidc.core import OpenIDCode
from authlib.oidc.core.models import AuthorizationCodeMixin
from joserfc import jwt
from joserfc.jwk import KeySet, RSAKey

CLIENT, SECRET = "nomad", "the-client-secret"


class Client(ClientMixin):
    """Our cluster, as the provider knows it."""

    def __init__(self, auth: str) -> None:
        self.auth = auth

    def get_client_id(self) -> str:
        return CLIENT

    def get_default_redirect_uri(self) -> None:
        return None

    def get_allowed_scope(self, scope: str) -> str:
        return scope

    def check_redirect_uri(self, redirect_uri: str) -> bool:
        return redirect_uri.startswith("http://localhost:")

    def check_client_secret(self, client_secret: str) -> bool:
        return client_secret == SECRET

    def check_endpoint_auth_method(self, method: str, endpoint: str) -> bool:
        return method == self.auth

    def check_response_type(self, response_type: str) -> bool:
        return response_type == "code"

    def check_grant_type(self, grant_type: str) -> bool:
        return grant_type == "authorization_code"


class Code(SimpleNamespace, AuthorizationCodeMixin):
    def get_redirect_uri(self) -> str:
        return self.redirect_uri

    def get_scope(self) -> str:
        return self.scope

    def get_nonce(self) -> str | None:
        return self.nonce

    def get_auth_time(self) -> None:
        return None

    def get_acr(self) -> None:
        return None

    def get_amr(self) -> None:
        return None


class Session(SimpleNamespace, AuthorizationSessionMixin):
    def get_user(self) -> str:
        return self.user


class Access(SimpleNamespace, TokenMixin):
    def is_expired(self) -> bool:
        return False

    def is_revoked(self) -> bool:
        return False

    def get_scope(self) -> str:
        return self.scope


class RequiredCodeChallenge(CodeChallenge):
    def is_code_challenge_required(self, request: Any) -> bool:
        return True


class Provider:
    """State that tests can change at runtime. users: claims by name. lifetime_s: ID token TTL. client_keys: for assertions."""

    def __init__(self) -> None:
        self.users: dict[str, dict[str, Any]] = {}
        self.lifetime_s = 300
        self.auth = "client_secret_basic"
        self.client_keys: Any = None
        self.port = 0
        self.codes: dict[str, Code] = {}
        self.tokens: dict[str, Access] = {}
        self.rotate()

    def rotate(self) -> None:
        """Sign with a new key, and publish only that key."""
        self.key = RSAKey.generate_key(2048, {"use": "sig"}, auto_kid=True)

    @property
    def issuer(self) -> str:
        return f"http://localhost:{self.port}"

    def app(self) -> flask.Flask:
        app = flask.Flask("provider")
        server = _server_of(self)(
            app, query_client=lambda _: Client(self.auth), save_token=self._save_token
        )
        server.register_grant(_grant_of(self), [_id_tokens_of(self), RequiredCodeChallenge()])
        server.register_client_auth_method("client_assertion_jwt", _assertions_of(self))
        protector = ResourceProtector()
        protector.register_token_validator(_tokens_of(self))

        @app.get("/.well-known/openid-configuration")
        def discovery() -> Any:
            return {
                "issuer": self.issuer,
                "authorization_endpoint": f"{self.issuer}/authorize",
                "token_endpoint": f"{self.issuer}/token",
                "userinfo_endpoint": f"{self.issuer}/userinfo",
                "jwks_uri": f"{self.issuer}/jwks",
                "code_challenge_methods_supported": ["S256"],
                "token_endpoint_auth_methods_supported": [self.auth],
            }

        @app.get("/jwks")
        def jwks() -> Any:
            return KeySet([self.key]).as_dict(private=False)

        @app.route("/authorize", methods=["GET", "POST"])
        def authorize() -> Any:
            if flask.request.method == "GET":
                return '<form method="post"><input name="user"></form>'
            user = flask.request.form["user"]
            grant = server.get_consent_grant(session=Session(user=user))
            grant_user = user if user in self.users else None
            return server.create_authorization_response(grant=grant, grant_user=grant_user)

        @app.post("/token")
        def token() -> Any:
            return server.create_token_response()

        @app.get("/userinfo")
        def userinfo() -> Any:
            with protector.acquire("openid") as access:
                return {"sub": access.user, **self.users[access.user]}

        @app.get("/runner-token")
        def runner_token() -> Any:
            """GitHub Actions' token service. The runner's credential is the subject that it gets."""
            subject = flask.request.headers["Authorization"].removeprefix("Bearer ")
            return {"value": self.runner_token(subject, flask.request.args["audience"])}

        return app

    def runner_token(self, subject: str, audience: str) -> str:
        """Return an identity token, as a CI system signs it for a job."""
        now_s = int(time.time())
        claims = {
            "iss": self.issuer,
            "sub": subject,
            "aud": audience,
            "iat": now_s,
            "exp": now_s + self.lifetime_s,
        }
        return jwt.encode({"alg": "RS256", "kid": self.key.kid}, claims, self.key)

    def github_variables(self, subject: str) -> dict[str, str]:
        """Return the environment of a GitHub Actions job that has the id-token permission."""
        return {
            "ACTIONS_ID_TOKEN_REQUEST_URL": f"{self.issuer}/runner-token?api-version=2.0",
            "ACTIONS_ID_TOKEN_REQUEST_TOKEN": subject,
            "no_proxy": "localhost",
        }

    def _save_token(self, token: dict[str, Any], request: Any) -> None:
        access = Access(user=request.user, scope=token["scope"])
        self.tokens[token["access_token"]] = access

    @contextmanager
    def serving(self, port: int = 0) -> Iterator[None]:
        """Listen on loopback, reusing the same port after a restart."""
        server = werkzeug.serving.make_server(
            "localhost", port or self.port, self.app(), threaded=True
        )
        self.port = server.server_port
        thread = threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True)
        thread.start()
        try:
            yield
        finally:
            server.shutdown()
            server.server_close()
            thread.join()


def _server_of(provider: Provider) -> type[AuthorizationServer]:
    class Server(AuthorizationServer):
        def resolve_jwks(self) -> RSAKey:
            return provider.key

    return Server


def _grant_of(provider: Provider) -> type[grants.AuthorizationCodeGrant]:
    class Grant(grants.AuthorizationCodeGrant):
        TOKEN_ENDPOINT_AUTH_METHODS = [  # noqa: RUF012
            "client_secret_basic",
            "client_secret_post",
            "client_assertion_jwt",
        ]

        def save_authorization_code(self, code: str, request: Any) -> None:
            data = request.payload.data
            provider.codes[code] = Code(
                user=request.user,
                redirect_uri=request.payload.redirect_uri,
                scope=request.payload.scope,
                nonce=data.get("nonce"),
                code_challenge=data.get("code_challenge"),
                code_challenge_method=data.get("code_challenge_method"),
            )

        def query_authorization_code(self, code: str, client: Any) -> Code | None:
            return provider.codes.get(code)

        def delete_authorization_code(self, authorization_code: Code) -> None:
            for code, known in list(provider.codes.items()):
                if known is authorization_code:
                    del provider.codes[code]

        def authenticate_user(self, authorization_code: Code) -> str:
            return authorization_code.user

    return Grant


def _id_tokens_of(provider: Provider) -> OpenIDCode:
    class IdTokens(OpenIDCode):
        def exists_nonce(self, nonce: str, request: Any) -> bool:
            return any(code.nonce == nonce for code in provider.codes.values())

        def get_encode_header(self, client: Any) -> dict[str, Any]:
            return {"alg": "RS256", "kid": provider.key.kid}

        def get_client_claims(self, client: Any) -> dict[str, Any]:
            now_s = int(time.time())
            issued_s = now_s + min(provider.lifetime_s, 0) - 1
            return {"iss": provider.issuer, "iat": issued_s, "exp": now_s + provider.lifetime_s}

        def generate_user_info(self, user: str, scope: str, claims: Any = None) -> dict[str, Any]:
            return {"sub": user}

    return IdTokens(require_nonce=True)


def _assertions_of(provider: Provider) -> JWTBearerClientAssertion:
    class Assertions(JWTBearerClientAssertion):
        used: set[str] = set()  # noqa: RUF012

        def get_audiences(self) -> list[str]:
            return [provider.issuer]

        def validate_jti(self, claims: Any, jti: str) -> bool:
            new = jti not in self.used
            self.used.add(jti)
            return new

        def resolve_client_jwks(self, client: Any) -> Any:
            return provider.client_keys

    return Assertions()


def _tokens_of(provider: Provider) -> BearerTokenValidator:
    class Tokens(BearerTokenValidator):
        def authenticate_token(self, token_string: str) -> Access | None:
            return provider.tokens.get(token_string)

    return Tokens()


def browse(auth_url: str, user: str, **changed: str) -> str:
    """Log in as a browser would, and return the redirect target. changed: overrides for the URL's query."""
    parts = urllib.parse.urlsplit(auth_url)
    query = {**dict(urllib.parse.parse_qsl(parts.query)), **changed}
    connection = http.client.HTTPConnection(parts.hostname or "", parts.port, timeout=10)
    try:
        connection.request(
            "POST",
            f"{parts.path}?{urllib.parse.urlencode(query)}",
            body=urllib.parse.urlencode({"user": user}),
            headers={"Content-Type": "application/x-www-form-urlencoded"},
        )
        response = connection.getresponse()
        body = response.read()
        assert response.status == 303, (response.status, body)
        return response.headers["Location"]
    finally:
        connection.close()


logging.getLogger("werkzeug").setLevel(logging.ERROR)
