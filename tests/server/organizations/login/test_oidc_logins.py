"""OIDC logins at a provider that uses the optional parts of the specifications, as Keycloak can."""

from contextlib import asynccontextmanager
from urllib.parse import parse_qs, urlsplit

import pytest
from msgspec.structs import replace

from nomadpy.models.access import login
from nomadpy.models.access.auth_method import AuthMethodConfig, ClientAssertion
from nomadpy.models.envelope import WriteOptions
from nomadpy.rpc.methods import logins
from nomadpy.runtime.errors import InvalidRequestError, LoginDeniedError
from nomadpy.server.kernel.web import WebReply
from tests.server.organizations.login.test_logins import CI, SIGNER, cluster
from tests.support.server.identities import ISSUER, KEYS_URL, FakeWeb, Signer
from tests.support.server.server_world import body

CALLBACK = "http://localhost:4649/oidc/callback"
CONFIG = AuthMethodConfig(
    oidc_discovery_url=ISSUER,
    oidc_client_id="nomad",
    oidc_client_secret="secret",
    allowed_redirect_uris=[CALLBACK],
    signing_algs=["ES256"],
    claim_mappings={"team": "team"},
)
SSO = replace(CI, type="OIDC", config=CONFIG)
DISCOVERY = {
    "issuer": ISSUER,
    "jwks_uri": KEYS_URL,
    "authorization_endpoint": f"{ISSUER}/authorize",
    "token_endpoint": f"{ISSUER}/token",
    "userinfo_endpoint": f"{ISSUER}/user",
    "authorization_response_iss_parameter_supported": True,
}


class Provider(FakeWeb):
    user_info = '{"sub": "alice"}'

    async def __call__(self, url, **kwargs):
        if url == f"{ISSUER}/user":
            return WebReply(200, self.user_info.encode())
        return await super().__call__(url, **kwargs)


@asynccontextmanager
async def provider(method=SSO):
    """Yield the cluster, the provider and a function that logs in."""
    documents = {KEYS_URL: {"keys": [SIGNER.jwk]}}
    web = Provider({f"{ISSUER}/.well-known/openid-configuration": DISCOVERY, **documents})
    async with cluster() as c:
        c.world.leader.server.logins.providers.web = web
        await c.method(method)

        async def log_in(iss=ISSUER):
            tokens = {"id_token": c.signed(nonce="n"), "access_token": "a"}
            web.documents[f"{ISSUER}/token"] = tokens
            same = {"auth_method_name": "ci", "redirect_uri": CALLBACK, "client_nonce": "n"}
            begin = login.AuthURL(request=login.AuthURLRequest(**same), options=WriteOptions())
            url = body(await c.world.call(logins.AUTH_URL, begin))["AuthURL"]
            (state,) = parse_qs(urlsplit(url).query)["state"]
            request = login.CompleteAuthRequest(**same, state=state, code="c", iss=iss)
            end = login.CompleteAuth(request=request, options=WriteOptions())
            return body(await c.world.call(logins.COMPLETE_AUTH, end))

        yield c, web, log_in


async def test_a_callback_needs_iss_when_the_provider_advertises_it():
    async with provider() as (c, _, log_in):
        await c.rule(bind_name="deploy")
        assert (await log_in())["Policies"] == ["deploy"]
        with pytest.raises(LoginDeniedError, match="missing iss parameter"):
            await log_in(iss="")


async def test_signed_user_info_is_verified_and_its_claims_are_used():
    async with provider() as (c, web, log_in):
        await c.rule(bind_name="${value.team}")
        web.user_info = c.signed(team="deploy", iat=None, exp=None) + "\n"
        assert (await log_in())["Policies"] == ["deploy"]
        for invalid, reason in (
            ({"signer": Signer()}, "not signed by any key"),
            ({"aud": "other"}, "for another client"),
            ({"iss": "https://other.example"}, "from another provider"),
            ({"sub": "bob"}, "for different users"),
        ):
            web.user_info = c.signed(team="deploy", **invalid)
            with pytest.raises(LoginDeniedError, match=reason):
                await log_in()


async def test_a_rule_that_uses_a_claim_the_user_lacks_grants_nothing():
    async with provider(replace(SSO, token_name_format="of ${value.team}")) as (c, _, log_in):
        await c.rule(bind_name="deploy${value.team}")
        with pytest.raises(InvalidRequestError, match="no role or policy bindings matched"):
            await log_in()
        await c.rule(bind_name="deploy")
        token = await log_in()
        assert (token["Policies"], token["Name"]) == (["deploy"], "of ")
        await c.rule(bind_name="${value.unmapped}")
        with pytest.raises(InvalidRequestError, match="is not set for this login"):
            await log_in()


@pytest.mark.parametrize(("source", "algorithm"), [("nomad", "RS256"), ("client_secret", "HS256")])
async def test_an_auth_method_shows_the_defaults_that_nomad_shows(source, algorithm):
    config = replace(CONFIG, oidc_client_assertion=ClientAssertion(key_source=source))
    async with cluster() as c:
        response = await c.method(replace(SSO, config=config))
        assertion = response["Config"]["OIDCClientAssertion"]
        assert (assertion["Audience"], assertion["KeyAlgorithm"]) == ([ISSUER], algorithm)
        assert response["TokenNameFormat"] == "${auth_method_type}-${auth_method_name}"
