"""JWT logins: when a token is issued, and each reason for rejection."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any
from urllib.parse import parse_qs, urlsplit

import jwt
import msgspec
import pytest
from cryptography.hazmat.primitives.asymmetric import ed448, ed25519

from nomadpy.feature_state.auth_methods import ACLAuthMethodUpsert, acl_auth_method
from nomadpy.fsm import commands
from nomadpy.models import calls
from nomadpy.models.access import login
from nomadpy.models.access.acl import Policy, Role, RolePolicy, Token
from nomadpy.models.access.auth_method import AuthMethod, AuthMethodConfig, BindingRule
from nomadpy.models.envelope import QueryOptions, WriteOptions
from nomadpy.rpc.methods import logins
from nomadpy.runtime.errors import (
    InvalidRequestError,
    LoginDeniedError,
    NomadError,
    NotFoundError,
    ProviderError,
)
from tests.support.server.identities import ISSUER, KEYS_URL, FakeWeb, Signer
from tests.support.server.server_world import World, body, running

HOUR = 3_600_000_000_000
SECRET = "6f8b9f6c-9ad5-4a4f-8c56-0f2b1d1a0c11"
MANAGER = WriteOptions(token=SECRET)
SIGNER = Signer()
CONFIG = AuthMethodConfig(
    jwt_validation_pub_keys=[SIGNER.pem],
    signing_algs=["ES256"],
    bound_audiences=["nomad"],
    bound_issuer=[ISSUER],
    claim_mappings={"sub": "user", "/repository/owner": "owner"},
    list_claim_mappings={"groups": "groups"},
)
CI = AuthMethod(name="ci", type="JWT", token_locality="local", max_token_ttl=HOUR, config=CONFIG)


class Cluster:
    """A cluster with a management token, a policy and a role."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.core = world.leader.server.core

    @property
    def now_s(self) -> int:
        return self.core.clock.now_ns() // 1_000_000_000

    async def prepare(self) -> None:
        manager = Token(accessor_id="manager", secret_id=SECRET, type="management")
        await self.core.propose(commands.ACLBootstrap(token=manager))
        await self.core.propose(commands.ACLPolicyUpsert(policies=[Policy(name="deploy")]))
        role = Role(id="r1", name="engineers", policies=[RolePolicy(name="deploy")])
        await self.core.propose(commands.ACLRoleUpsert(roles=[role]))

    async def method(self, method: AuthMethod = CI) -> dict[str, Any]:
        call = login.AuthMethodWrite(method=method, options=MANAGER)
        return body(await self.world.call(logins.UPSERT_METHOD, call))

    async def rule(self, **fields: Any) -> dict[str, Any]:
        rule = BindingRule(**{"auth_method": "ci", "bind_type": "policy", **fields})
        call = login.BindingRuleWrite(rule=rule, options=MANAGER)
        return body(await self.world.call(logins.UPSERT_RULE, call))

    async def read(self, method: Any, identity: str = "", **options: Any) -> Any:
        options.setdefault("token", SECRET)
        call = calls.Read(id=identity, options=QueryOptions(**options))
        return body(await self.world.call(method, call))

    async def log_in(self, request_id: str = "", token: str = "", **claims: Any) -> dict[str, Any]:
        request = login.LoginRequest(
            auth_method_name="ci", login_token=token or self.signed(**claims)
        )
        options = WriteOptions(request_id=request_id)
        return body(
            await self.world.call(logins.LOGIN, login.Login(request=request, options=options))
        )

    def signed(self, signer: Signer = SIGNER, **claims: Any) -> str:
        now_s = self.now_s
        defaults = {"iss": ISSUER, "sub": "alice", "aud": "nomad", "iat": now_s, "exp": now_s + 300}
        return signer.sign({k: v for k, v in {**defaults, **claims}.items() if v is not None})


@asynccontextmanager
async def cluster(servers: int = 1) -> AsyncIterator[Cluster]:
    async with running(servers, acl_enabled=True) as world:
        new_cluster = Cluster(world)
        await new_cluster.prepare()
        yield new_cluster


async def test_login_gets_the_grants_of_its_binding_rules() -> None:
    async with cluster() as c:
        await c.method()
        await c.rule(selector='value.user == "alice"', bind_name="deploy")
        await c.rule(selector='"eng" in list.groups', bind_type="role", bind_name="${value.owner}")
        await c.rule(selector="value.user == bob", bind_type="management")
        token = await c.log_in(groups=["eng"], repository={"owner": "Engineers"})
        assert token["Name"] == "JWT-ci"
        assert token["Type"] == "client"
        assert token["Policies"] == ["deploy"]
        assert token["Roles"] == [{"ID": "r1", "Name": "engineers"}]
        assert token["ExpirationTTL"] == "1h0m0s"
        assert not token["Global"]
        stored = c.world.state.acl_token_by_secret(token["SecretID"])
        assert stored is not None
        assert stored.expires_ns - stored.create_time == HOUR
        manager = await c.log_in(sub="bob")
        assert (manager["Type"], manager["Policies"], manager["Roles"]) == (
            "management",
            None,
            None,
        )


async def test_token_name_and_locality_come_from_the_auth_method() -> None:
    async with cluster() as c:
        changed = {
            "token_locality": "global",
            "token_name_format": "${value.user} by ${auth_method_name}",
        }
        await c.method(_with(CI, **changed))
        await c.rule(bind_name="deploy")
        token = await c.log_in()
        assert (token["Name"], token["Global"]) == ("alice by ci", True)


async def test_token_ttl_is_capped_by_the_current_server_limit() -> None:
    async with cluster() as c:
        await c.core.propose(ACLAuthMethodUpsert(methods=[_with(CI, max_token_ttl=HOUR * 9000)]))
        await c.rule(bind_name="deploy")
        assert (await c.log_in())["ExpirationTTL"] == "8760h0m0s"


async def test_login_without_a_matching_rule_gets_nothing() -> None:
    async with cluster() as c:
        await c.method()
        with pytest.raises(InvalidRequestError, match="no role or policy bindings matched"):
            await c.log_in()
        await c.rule(selector='value.owner == ""', bind_name="deploy")
        await c.rule(bind_name="deleted-long-ago")
        with pytest.raises(InvalidRequestError, match="no role or policy bindings matched"):
            await c.log_in()
        await c.rule(bind_name="${value.owner}")
        with pytest.raises(InvalidRequestError, match="no role or policy bindings matched"):
            await c.log_in()
        with pytest.raises(InvalidRequestError, match=r'bind target is invalid: "\.\./x"'):
            await c.log_in(repository={"owner": "../x"})


@pytest.mark.parametrize(
    ("claims", "message"),
    [
        ({"aud": "other"}, "invalid audience"),
        ({"aud": None}, "invalid audience"),
        ({"iss": "https://evil.example"}, "invalid issuer"),
        ({"iss": None}, "invalid issuer"),
        ({"iat": 900, "exp": 1000}, "token is expired"),
        ({"nbf": 1 << 34, "exp": 1 << 35}, "token not yet valid"),
        ({"iat": 1 << 34, "nbf": 1, "exp": 1 << 35}, "token issued in the future"),
        ({"exp": None, "iat": None}, "no issued at"),
        ({"iat": None}, "valid only within NotBeforeLeeway of its expiration"),
        ({"exp": "soon"}, "the exp claim is not a valid timestamp"),
        ({"sub": {"name": "alice"}}, "error converting claim 'sub'"),
    ],
)
async def test_jwt_with_invalid_claims_is_rejected(claims: dict[str, Any], message: str) -> None:
    async with cluster() as c:
        await c.method()
        await c.rule(bind_name="deploy")
        with pytest.raises((LoginDeniedError, InvalidRequestError), match=message):
            await c.log_in(**claims)


async def test_leeways_tolerate_clock_skew() -> None:
    async with cluster() as c:
        await c.method()
        await c.rule(bind_name="deploy")
        await c.log_in(iat=c.now_s - 90, exp=c.now_s - 30)
        strict = _with(CONFIG, clock_skew_leeway=-1)
        await c.method(_with(CI, config=strict))
        with pytest.raises(LoginDeniedError, match="token is expired"):
            await c.log_in(iat=c.now_s - 90, exp=c.now_s - 30)


async def test_only_the_methods_private_keys_are_accepted() -> None:
    async with cluster() as c:
        await c.method()
        await c.rule(bind_name="deploy")
        claims = {"iss": ISSUER, "aud": "nomad", "sub": "alice", "exp": c.now_s + 300}
        # Use the public key as an HMAC secret. PyJWT rejects this, so build the token manually.
        forged = jwt.encode(claims, jwt.Key.from_secret(SIGNER.pem, "HS256"))
        for token, message in (
            (forged, "signed with 'HS256'"),
            (jwt.encode(claims, None, algorithm="none"), "signed with 'none'"),
            (c.signed(Signer()), "not signed by any of the auth method's keys"),
            ("a.b.c", "not a signed JWT"),
            ("x" * 70_000, "longer than 65536"),
        ):
            with pytest.raises(LoginDeniedError, match=message) as caught:
                await c.log_in(token=token)
            assert caught.value.status == 401
            assert token not in caught.value.message


async def test_keys_come_from_the_provider_and_may_be_rotated() -> None:
    old, new = Signer("old"), Signer("new")
    async with cluster() as c:
        web = FakeWeb({KEYS_URL: {"keys": [old.jwk]}})
        c.world.leader.server.logins.providers.web = web
        config = _with(CONFIG, jwt_validation_pub_keys=None, jwks_url=KEYS_URL)
        await c.method(_with(CI, config=config))
        await c.rule(bind_name="deploy")
        await c.log_in(token=c.signed(old))
        await c.log_in(token=c.signed(old))
        assert web.requests == [KEYS_URL]

        web.documents[KEYS_URL] = {"keys": [new.jwk]}
        start_s = c.core.clock.monotonic()
        await c.world.until(lambda: c.core.clock.monotonic() > start_s + 11)
        await c.log_in(token=c.signed(new))
        with pytest.raises(
            LoginDeniedError, match=r"not signed by any key published by idp\.example"
        ):
            await c.log_in(token=c.signed(old))
        for number in range(20):
            with pytest.raises(LoginDeniedError, match="key ID 'invented"):
                await c.log_in(token=c.signed(Signer(f"invented-{number}")))
        assert len(web.requests) == 2

        web.down = True
        start_s = c.core.clock.monotonic()
        await c.world.until(lambda: c.core.clock.monotonic() > start_s + 11)
        with pytest.raises(ProviderError, match="cannot be reached") as caught:
            await c.log_in(token=c.signed(Signer("newest")))
        assert caught.value.status == 502
        await c.log_in(token=c.signed(new))


@pytest.mark.parametrize("kind", [ed25519.Ed25519PrivateKey, ed448.Ed448PrivateKey])
async def test_keys_of_both_edwards_curves_are_read_from_a_key_set(kind: Any) -> None:
    private = kind.generate()
    jwk = jwt.algorithms.OKPAlgorithm.to_jwk(private.public_key(), as_dict=True)
    for_encryption = {**jwk, "crv": "X448"}
    async with cluster() as c:
        web = FakeWeb({KEYS_URL: {"keys": [for_encryption, jwk]}})
        c.world.leader.server.logins.providers.web = web
        config = _with(
            CONFIG, jwt_validation_pub_keys=None, jwks_url=KEYS_URL, signing_algs=["EdDSA"]
        )
        await c.method(_with(CI, config=config))
        await c.rule(bind_name="deploy")
        claims = {"iss": ISSUER, "aud": "nomad", "iat": c.now_s}
        token = await c.log_in(token=jwt.encode(claims, jwt.Key.load(private, "EdDSA")))
        assert token["Policies"] == ["deploy"]


async def test_an_id_token_needs_an_expiration_time_and_a_plain_jwt_does_not() -> None:
    callback = "http://localhost:4649/oidc/callback"
    discovery = {
        "issuer": ISSUER,
        "jwks_uri": KEYS_URL,
        "authorization_endpoint": f"{ISSUER}/authorize",
        "token_endpoint": f"{ISSUER}/token",
    }
    web = FakeWeb(
        {f"{ISSUER}/.well-known/openid-configuration": discovery, KEYS_URL: {"keys": [SIGNER.jwk]}}
    )
    config = AuthMethodConfig(
        oidc_discovery_url=ISSUER,
        oidc_client_id="nomad",
        oidc_client_secret="secret",
        allowed_redirect_uris=[callback],
        signing_algs=["ES256"],
    )
    async with cluster() as c:
        c.world.leader.server.logins.providers.web = web
        await c.method()
        await c.rule(bind_name="deploy")
        await c.method(_with(CI, name="sso", type="OIDC", config=config))
        await c.rule(auth_method="sso", bind_name="deploy")

        async def by_oidc(**claims: Any) -> Any:
            web.documents[f"{ISSUER}/token"] = {"id_token": c.signed(nonce="n", **claims)}
            same = {"auth_method_name": "sso", "redirect_uri": callback, "client_nonce": "n"}
            begin = login.AuthURL(request=login.AuthURLRequest(**same), options=WriteOptions())
            url = body(await c.world.call(logins.AUTH_URL, begin))["AuthURL"]
            (state,) = parse_qs(urlsplit(url).query)["state"]
            request = login.CompleteAuthRequest(**same, state=state, code="c")
            end = login.CompleteAuth(request=request, options=WriteOptions())
            return body(await c.world.call(logins.COMPLETE_AUTH, end))

        assert (await by_oidc())["Policies"] == ["deploy"]
        for missing in (None, 0):
            with pytest.raises(LoginDeniedError, match=r"missing expiration time \(exp\) claim"):
                await by_oidc(exp=missing)
        assert (await c.log_in(exp=None))["Policies"] == ["deploy"]


async def test_keys_are_found_by_discovery() -> None:
    signer = Signer()
    async with cluster() as c:
        where = f"{ISSUER}/.well-known/openid-configuration"
        document = {"issuer": ISSUER, "jwks_uri": KEYS_URL}
        web = FakeWeb({where: document, KEYS_URL: {"keys": [signer.jwk]}})
        c.world.leader.server.logins.providers.web = web
        config = _with(CONFIG, jwt_validation_pub_keys=None, oidc_discovery_url=ISSUER)
        await c.method(_with(CI, config=config))
        await c.rule(bind_name="deploy")
        await c.log_in(token=c.signed(signer))
        assert web.requests == [where, KEYS_URL]


async def test_retried_login_returns_the_same_token_only_to_the_same_caller() -> None:
    async with cluster(servers=3) as c:
        await c.method()
        await c.rule(bind_name="deploy")
        signed = c.signed()
        first = await c.log_in("one", token=signed)
        assert await c.log_in("one", token=signed) == first
        other = await c.log_in("one", sub="mallory")
        assert other["SecretID"] != first["SecretID"]


async def test_api_redacts_secrets_and_updates_preserve_them() -> None:
    sso = AuthMethod(
        name="sso",
        type="OIDC",
        token_locality="local",
        max_token_ttl=HOUR,
        config=AuthMethodConfig(
            oidc_discovery_url=ISSUER,
            oidc_client_id="nomad",
            oidc_client_secret="hidden",
            allowed_redirect_uris=["http://localhost:4649/oidc/callback"],
        ),
    )
    async with cluster() as c:
        created = await c.method(sso)
        response = await c.read(logins.GET_METHOD, "sso")
        assert created == response
        assert response["Config"]["OIDCClientSecret"] == "redacted"
        assert (response["MaxTokenTTL"], response["Config"]["ClockSkewLeeway"]) == ("1h0m0s", "")
        config = _with(sso.config, oidc_client_secret="redacted")
        await c.method(AuthMethod(name="sso", default=True, config=config))
        stored = acl_auth_method(c.world.state, "sso")
        assert stored is not None
        assert stored.config is not None
        assert (stored.type, stored.config.oidc_client_secret) == ("OIDC", "hidden")

        rows = await c.read(logins.LIST_METHODS, token="")
        assert [set(row) for row in rows] == [
            {"Name", "Type", "Default", "Hash", "CreateIndex", "ModifyIndex"}
        ]
        with pytest.raises(InvalidRequestError, match="struct field with name"):
            await c.read(
                logins.LIST_METHODS, token="", filter='Config.OIDCClientSecret matches "^h"'
            )


async def test_invalid_configuration_is_rejected_with_all_errors() -> None:
    async with cluster() as c:
        with pytest.raises(InvalidRequestError) as caught:
            await c.method(
                AuthMethod(
                    name="no spaces",
                    type="SAML",
                    token_locality="here",
                    max_token_ttl=1,
                    config=AuthMethodConfig(signing_algs=["HS256"], jwks_url="file:///etc/passwd"),
                )
            )
        for message in (
            "invalid name",
            "token locality",
            "token type",
            "MaxTokenTTL",
            "HS256",
            "JWKSURL",
        ):
            assert message in caught.value.message
        with pytest.raises(
            InvalidRequestError, match="requires one of JWTValidationPubKeys, JWKSURL"
        ):
            await c.method(_with(CI, config=AuthMethodConfig()))
        with pytest.raises(InvalidRequestError, match="ACL auth method ci not found"):
            await c.rule(bind_name="deploy")
        await c.method()
        for fields, message in (
            ({"bind_name": ""}, "bind name is missing"),
            ({"bind_type": "management", "bind_name": "x"}, "bind name should be empty"),
            ({"bind_type": "team", "bind_name": "x"}, "unsupported bind type"),
            ({"bind_name": "x", "selector": "value.user ="}, "selector is invalid: 1:12"),
            ({"bind_name": "x", "selector": "user == x"}, "use value.NAME or list.NAME"),
            ({"bind_name": "x", "id": "gone"}, "cannot find binding rule gone"),
        ):
            with pytest.raises(InvalidRequestError, match=message):
                await c.rule(**fields)


async def test_a_rule_is_changed_in_place_and_keeps_its_method() -> None:
    async with cluster() as c:
        await c.method()
        rule = await c.rule(bind_name="deploy")
        changed = await c.rule(
            id=rule["ID"], auth_method="", bind_type="", description="all", selector=""
        )
        assert (changed["BindName"], changed["Description"]) == ("deploy", "all")
        assert changed["CreateIndex"] == rule["CreateIndex"]
        with pytest.raises(InvalidRequestError, match="cannot update auth method"):
            await c.rule(id=rule["ID"], auth_method="other")
        assert [row["ID"] for row in await c.read(logins.LIST_RULES)] == [rule["ID"]]
        await c.world.call(logins.DELETE_RULE, calls.Write(id=rule["ID"], options=MANAGER))
        with pytest.raises(NotFoundError, match="ACL binding rule not found"):
            await c.read(logins.GET_RULE, rule["ID"])


async def test_logins_are_unavailable_without_acls() -> None:
    async with running() as world:
        for method in vars(logins).values():
            kind = getattr(method, "request", None)
            if kind is None:
                continue
            builders = {
                login.AuthMethodWrite: lambda: login.AuthMethodWrite(method=CI),
                login.BindingRuleWrite: lambda: login.BindingRuleWrite(rule=BindingRule()),
                login.Login: lambda: login.Login(request=login.LoginRequest()),
                login.AuthURL: lambda: login.AuthURL(request=login.AuthURLRequest()),
                login.CompleteAuth: lambda: login.CompleteAuth(request=login.CompleteAuthRequest()),
            }.get(kind, kind)()
            with pytest.raises(NomadError, match="ACL support disabled") as caught:
                await world.call(method, builders)
            assert caught.value.status == 400


def _with(struct: Any, **changes: Any) -> Any:
    return msgspec.structs.replace(struct, **changes)
