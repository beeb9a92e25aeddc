"""ACL routes: the resulting RPCs, and consistency between path and body."""

from typing import Any

import pytest

from nomadpy.models.access.acl import Policy, Role, RolePolicy
from nomadpy.models.access.acl_requests import (
    ACLToken,
    ACLTokenRoleLink,
    BootstrapRequest,
    BootstrapWrite,
    OneTimeTokenExchange,
    OneTimeTokenExchangeRequest,
    PolicyWrite,
    RoleWrite,
    TokenWrite,
)
from nomadpy.models.calls import Read, Write
from nomadpy.rpc.methods import METHODS, acl
from tests.support.api.serving import FakeCaller, json_answer, serving

pytestmark = pytest.mark.real_time


def caller() -> FakeCaller:
    """Return the same response for every ACL method."""
    names = [method.name for method in vars(acl).values() if METHODS.get(str(method)) is method]
    return FakeCaller(**{name.replace(".", "__"): json_answer({}, index=7) for name in names})


@pytest.mark.parametrize(
    ("request_line", "body", "method", "call"),
    [
        ("GET /v1/acl/policies", None, acl.LIST_POLICIES, Read()),
        ("GET /v1/acl/policy/self", None, acl.LIST_POLICIES, Read()),
        ("GET /v1/acl/policy/a%2Fb", None, acl.GET_POLICY, Read(id="a/b")),
        (
            "PUT /v1/acl/policy/a",
            {"name": "a", "rules": "x", "Hash": "", "Other": 1},
            acl.UPSERT_POLICY,
            PolicyWrite(policy=Policy(name="a", rules="x")),
        ),
        ("DELETE /v1/acl/policy/a", None, acl.DELETE_POLICY, Write(id="a")),
        ("PUT /v1/acl/bootstrap", None, acl.BOOTSTRAP, BootstrapWrite()),
        (
            "POST /v1/acl/bootstrap",
            {"BootstrapSecret": "s"},
            acl.BOOTSTRAP,
            BootstrapWrite(request=BootstrapRequest(bootstrap_secret="s")),
        ),
        ("GET /v1/acl/tokens?global=true", None, acl.LIST_TOKENS, Read(flags={"global": "true"})),
        (
            "PUT /v1/acl/token",
            {"Type": "client", "ExpirationTTL": "10m", "Global": True, "Roles": [{"Name": "r"}]},
            acl.UPSERT_TOKEN,
            TokenWrite(
                wanted=ACLToken(
                    type="client",
                    expiration_ttl=600 * 10**9,
                    is_global=True,
                    roles=[ACLTokenRoleLink(name="r")],
                )
            ),
        ),
        (
            "POST /v1/acl/token/t",
            {"AccessorID": "t", "ExpirationTTL": "", "ExpirationTime": None},
            acl.UPSERT_TOKEN,
            TokenWrite(wanted=ACLToken(accessor_id="t")),
        ),
        ("GET /v1/acl/token/self", None, acl.SELF, Read()),
        ("GET /v1/acl/token/t", None, acl.GET_TOKEN, Read(id="t")),
        ("DELETE /v1/acl/token/t", None, acl.DELETE_TOKEN, Write(id="t")),
        ("PUT /v1/acl/token/onetime", None, acl.UPSERT_ONE_TIME_TOKEN, Write()),
        (
            "PUT /v1/acl/token/onetime/exchange",
            {"OneTimeSecretID": "s"},
            acl.EXCHANGE_ONE_TIME_TOKEN,
            OneTimeTokenExchange(request=OneTimeTokenExchangeRequest(one_time_secret_id="s")),
        ),
        ("GET /v1/acl/roles", None, acl.LIST_ROLES, Read()),
        (
            "PUT /v1/acl/role",
            {"Name": "r", "Policies": [{"Name": "a"}]},
            acl.UPSERT_ROLE,
            RoleWrite(role=Role(name="r", policies=[RolePolicy(name="a")])),
        ),
        ("PUT /v1/acl/role/i", {"ID": "i"}, acl.UPSERT_ROLE, RoleWrite(role=Role(id="i"))),
        ("GET /v1/acl/role/i", None, acl.GET_ROLE, Read(id="i")),
        ("GET /v1/acl/role/name/r", None, acl.GET_ROLE_BY_NAME, Read(id="r")),
        ("DELETE /v1/acl/role/i", None, acl.DELETE_ROLE, Write(id="i")),
    ],
)
async def test_a_request_becomes_one_call(
    request_line: str, body: Any, method: object, call: object
) -> None:
    async with serving(caller()) as api:
        verb, path = request_line.split()
        status, headers, _ = await api.request(verb, path, json=body)
        assert (status, headers["X-Nomad-Index"]) == (200, "7")
        assert api.caller.calls == [(str(method), call)]


@pytest.mark.parametrize(
    ("request_line", "body", "text"),
    [
        ("PUT /v1/acl/policy/a", {}, "ACL policy name does not match request path"),
        ("PUT /v1/acl/token/a", {}, "ACL token accessor does not match request path"),
        ("PUT /v1/acl/role/a", {}, "ACL role ID does not match request path"),
        ("PUT /v1/acl/role", None, "Request body is empty"),
        ("GET /v1/acl/policy/", None, "Missing Policy Name"),
        ("DELETE /v1/acl/token/", None, "Missing Token Accessor"),
        ("GET /v1/acl/role/", None, "missing ACL role ID"),
        (
            "PUT /v1/acl/token",
            {"Policies": "a"},
            "json: cannot unmarshal string into Go struct field ACLToken.Policies of type []string",
        ),
    ],
)
async def test_an_inconsistent_request_is_rejected(request_line: str, body: Any, text: str) -> None:
    async with serving(caller()) as api:
        verb, path = request_line.split()
        status, _, response = await api.request(verb, path, json=body)
        assert (status, response.decode()) == (400, text)
        assert not api.caller.calls
