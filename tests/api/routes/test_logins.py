"""HTTP routes for auth methods, binding rules and logins."""

import pytest

from nomadpy.api.context import LOGINS_AT_ONCE
from nomadpy.models.access.login import AuthURLRequest, CompleteAuthRequest, LoginRequest
from nomadpy.models.envelope import WriteOptions
from tests.support.api.serving import FakeCaller, json_answer, serving

pytestmark = pytest.mark.real_time

OLD = {"X-Nomad-Token": "expired-long-ago"}


async def test_a_login_does_not_pass_on_the_token_that_it_replaces() -> None:
    names = ("Login", "OIDCAuthURL", "OIDCCompleteAuth", "ListAuthMethods")
    caller = FakeCaller(**{f"ACL__{name}": json_answer({}, index=7) for name in names})
    async with serving(caller) as api:
        body = {"AuthMethodName": "ci", "LoginToken": "a.b.c"}
        status, headers, _ = await api.request("PUT", "/v1/acl/login", json=body, headers=OLD)
        assert (status, headers["X-Nomad-Index"]) == (200, "7")
        assert caller.last.request == LoginRequest(auth_method_name="ci", login_token="a.b.c")
        assert caller.last.options == WriteOptions()

        body = {"AuthMethodName": "sso", "RedirectURI": "http://x", "ClientNonce": "n"}
        await api.request("POST", "/v1/acl/oidc/auth-url", json=body, headers=OLD)
        assert caller.last.request == AuthURLRequest(
            auth_method_name="sso", redirect_uri="http://x", client_nonce="n"
        )
        assert caller.last.options == WriteOptions()

        body |= {"State": "s", "Code": "c", "Iss": "i"}
        await api.request("PUT", "/v1/acl/oidc/complete-auth", json=body, headers=OLD)
        assert caller.last.request == CompleteAuthRequest(
            auth_method_name="sso",
            redirect_uri="http://x",
            client_nonce="n",
            state="s",
            code="c",
            iss="i",
        )
        assert caller.last.options == WriteOptions()

        await api.get("/v1/acl/auth-methods", headers=OLD)
        assert caller.last.options.token == ""


async def test_logins_are_rate_limited() -> None:
    caller = FakeCaller(ACL__Login=json_answer({}))
    async with serving(caller) as api:
        body = {"AuthMethodName": "ci", "LoginToken": "a.b.c"}
        responses = [
            await api.request("PUT", "/v1/acl/login", json=body) for _ in range(LOGINS_AT_ONCE + 30)
        ]
        statuses = [status for status, _, _ in responses]
        assert statuses[:LOGINS_AT_ONCE] == [200] * LOGINS_AT_ONCE
        assert 429 in statuses
        message = next(text for status, _, text in responses if status == 429)
        assert message.startswith(b"too many logins from your address")


async def test_an_updates_body_must_match_its_path() -> None:
    caller = FakeCaller(
        ACL__UpsertAuthMethods=json_answer({}), ACL__UpsertBindingRules=json_answer({})
    )
    async with serving(caller) as api:
        for path, body, message in (
            ("auth-method/ci", {"Name": "sso"}, b"ACL auth-method name does not match"),
            ("binding-rule/b1", {"ID": "b2"}, b"ACL binding rule ID does not match"),
            ("auth-method/", {"Name": ""}, b"missing ACL auth-method name"),
        ):
            status, _, text = await api.request("PUT", f"/v1/acl/{path}", json=body, headers=OLD)
            assert status == 400
            assert text.startswith(message)
        method = {
            "Name": "ci",
            "MaxTokenTTL": "1h",
            "Config": {"ClockSkewLeeway": "", "JWKSURL": "u"},
        }
        await api.request("PUT", "/v1/acl/auth-method/ci", json=method, headers=OLD)
        sent = caller.last
        assert (sent.method.max_token_ttl, sent.method.config.jwks_url) == (3_600_000_000_000, "u")
        assert sent.options.token == OLD["X-Nomad-Token"]
        await api.request("PUT", "/v1/acl/binding-rule/b1", json={"BindType": "role"}, headers=OLD)
        assert (caller.last.rule.id, caller.last.rule.bind_type) == ("b1", "role")
