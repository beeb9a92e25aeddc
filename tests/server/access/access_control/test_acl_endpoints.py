"""Validation and responses of the policy, token and role endpoints."""

import pathlib
from typing import Any

import pytest

from nomadpy.fsm import commands
from nomadpy.models.access.acl import JobACL, Policy, Role, RolePolicy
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
from nomadpy.models.gotime import from_ns
from nomadpy.rpc.methods import METHODS, acl
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError
from tests.support.server.acl_world import READ, UUID, Operator, managed
from tests.support.server.server_world import running

MINUTE = 60 * 10**9


# -- bootstrap ------------------------------------------------------------------------------------------


async def test_acl_methods_are_rejected_when_acls_are_disabled() -> None:
    async with running() as world:
        requests = {
            acl.UPSERT_POLICY: PolicyWrite(policy=Policy(name="a")),
            acl.UPSERT_TOKEN: TokenWrite(wanted=ACLToken()),
            acl.UPSERT_ROLE: RoleWrite(role=Role()),
            acl.BOOTSTRAP: BootstrapWrite(),
            acl.EXCHANGE_ONE_TIME_TOKEN: OneTimeTokenExchange(
                request=OneTimeTokenExchangeRequest()
            ),
        }
        acl_methods = [
            method for method in vars(acl).values() if METHODS.get(str(method)) is method
        ]
        # New nodes can require a token even when users do not.
        acl_methods.remove(acl.INTRODUCE)
        assert len(acl_methods) == 17
        for method in acl_methods:
            with pytest.raises(InvalidRequestError, match=r"^ACL support disabled$") as caught:
                await world.call(method, requests.get(method) or method.request())
            assert caught.value.status == 400


async def test_bootstrap_works_once_and_accepts_a_secret() -> None:
    async with running(acl_enabled=True) as world:
        anonymous = Operator(world)
        with pytest.raises(InvalidRequestError, match=r"^invalid acl token$"):
            await anonymous.write(
                acl.BOOTSTRAP, BootstrapWrite(request=BootstrapRequest(bootstrap_secret="easy"))
            )
        with_secret = BootstrapWrite(request=BootstrapRequest(bootstrap_secret=UUID))
        token = await anonymous.write(acl.BOOTSTRAP, with_secret, request_id="r1")
        assert (token["SecretID"], token["Type"], token["Global"]) == (UUID, "management", True)
        assert (token["Name"], token["Policies"], token["Roles"]) == ("Bootstrap Token", None, None)
        assert await anonymous.write(acl.BOOTSTRAP, with_secret, request_id="r1") == token
        done = f"ACL bootstrap already done \\(reset index: {token['CreateIndex']}\\)"
        with pytest.raises(InvalidRequestError, match=done):
            await anonymous.write(acl.BOOTSTRAP, BootstrapWrite())


async def test_a_file_on_the_leader_permits_another_bootstrap_once(tmp_path: pathlib.Path) -> None:
    async with managed(data_dir=str(tmp_path)) as operator:
        (first,) = await operator.get(acl.LIST_TOKENS)
        reset = tmp_path / "acl-bootstrap-reset"
        for invalid in ("", "soon", str(first["CreateIndex"] - 1)):
            reset.write_text(invalid)
            with pytest.raises(InvalidRequestError, match="already done"):
                await operator.write(acl.BOOTSTRAP, BootstrapWrite())
        reset.write_text(f"{first['CreateIndex']}\n")
        second = await operator.write(acl.BOOTSTRAP, BootstrapWrite())
        assert second["SecretID"] != operator.secret
        with pytest.raises(InvalidRequestError, match="already done"):
            await operator.write(acl.BOOTSTRAP, BootstrapWrite())
        assert len(await operator.get(acl.LIST_TOKENS)) == 2


# -- policies -------------------------------------------------------------------------------------------


async def test_policy_includes_its_parsed_rules() -> None:
    async with managed() as operator:
        await operator.policy("readers", description="who reads")
        (row,) = await operator.get(acl.LIST_POLICIES)
        full = await operator.get(acl.GET_POLICY, "readers")
        assert full["Rules"] == full["RulesJSON"]["Raw"] == READ
        assert full["RulesJSON"]["Namespaces"][0]["Name"] == "default"
        assert {key: full[key] for key in row} == row
        assert (row["JobACL"], row["Description"]) == (None, "who reads")
        await operator.policy("readers", description="others")
        changed = await operator.get(acl.GET_POLICY, "readers")
        assert changed["Hash"] != full["Hash"]
        assert changed["CreateIndex"] == full["CreateIndex"] < changed["ModifyIndex"]
        await operator.write_by_id(acl.DELETE_POLICY, "readers")
        await operator.write_by_id(acl.DELETE_POLICY, "readers")
        with pytest.raises(NotFoundError, match=r"^ACL policy not found$"):
            await operator.get(acl.GET_POLICY, "readers")


@pytest.mark.parametrize(
    ("policy", "message"),
    [
        (Policy(name="a b", rules=READ), "invalid name 'a b'"),
        (Policy(name="a" * 129, rules=READ), "invalid name"),
        (Policy(name="a", rules=READ, description="d" * 257), "description longer than 256"),
        (Policy(name="a", rules='namespace "x" { policy = "all" }'), "failed to parse rules: "),
        (
            Policy(name="a", rules=READ, job_acl=JobACL(job_id="web")),
            "namespace must be set to set job ID",
        ),
        (
            Policy(name="a", rules=READ, job_acl=JobACL(namespace="default", group="g")),
            "job ID must be set to set group",
        ),
        (
            Policy(name="a", rules=READ, job_acl=JobACL(task="t")),
            "group must be set to set task",
        ),
        (
            Policy(name="a", rules=READ, job_acl=JobACL(namespace="a", job_id="j" * 1025)),
            "names in a job ACL must be at most 1024 characters",
        ),
    ],
)
async def test_invalid_policy_is_rejected_with_a_reason(policy: Policy, message: str) -> None:
    async with managed() as operator:
        with pytest.raises(InvalidRequestError) as caught:
            await operator.write(acl.UPSERT_POLICY, PolicyWrite(policy=policy))
        text = caught.value.message
        assert text.startswith(f"policy 0 invalid: 1 error occurred:\n\t* {message}")
        assert caught.value.status == 400


async def test_a_name_without_effect_is_rejected_unless_it_is_stored_already() -> None:
    mistyped = 'namespace "shop" {\n  policy = "write"\n  capabilites = ["deny"]\n}'
    async with managed() as operator:
        with pytest.raises(InvalidRequestError) as caught:
            await operator.policy("dev", mistyped)
        assert 'rules:3,3: Invalid or duplicate policy keys: capabilites: Did you mean "cap' in (
            caught.value.message
        )
        # As stored by an earlier release.
        stored = Policy(name="dev", rules=mistyped)
        await operator.world.leader.server.core.propose(commands.ACLPolicyUpsert(policies=[stored]))
        await operator.policy("dev", mistyped, description="the same rules")
        assert (await operator.get(acl.GET_POLICY, "dev"))["Description"] == "the same rules"


# -- tokens ---------------------------------------------------------------------------------------------


async def test_a_token_has_its_times_as_text_and_its_roles_by_name() -> None:
    async with managed() as operator:
        await operator.policy("readers")
        role = await operator.role("team", "readers")
        token = await operator.token(
            "readers",
            "later",
            "later",
            roles=[ACLTokenRoleLink(name="team"), ACLTokenRoleLink(id=role["ID"])],
            name="ann",
            expiration_ttl=10 * MINUTE,
        )
        assert token["Roles"] == [{"ID": role["ID"], "Name": "team"}]
        assert token["Policies"] == ["readers", "later"]
        assert (token["ExpirationTTL"], token["Global"]) == ("10m0s", False)
        assert token["CreateTime"] < token["ExpirationTime"]
        assert await operator.get(acl.GET_TOKEN, token["AccessorID"]) == token
        rows = await operator.get(acl.LIST_TOKENS)
        assert [row["Name"] for row in rows] == ["Bootstrap Token", "ann"]
        assert set(token) - set(rows[1]) == {"SecretID", "ExpirationTTL"}
        await operator.write(
            acl.UPSERT_ROLE,
            RoleWrite(role=Role(id=role["ID"], name="crew", policies=[RolePolicy(name="readers")])),
        )
        assert (await operator.get(acl.LIST_TOKENS))[1]["Roles"][0]["Name"] == "crew"
        await operator.write_by_id(acl.DELETE_ROLE, role["ID"])
        assert (await operator.get(acl.GET_TOKEN, token["AccessorID"]))["Roles"] is None
        assert [
            row["Name"] for row in await operator.get(acl.LIST_TOKENS, **{"global": "true"})
        ] == ["Bootstrap Token"]


@pytest.mark.parametrize(
    ("requested", "errors"),
    [
        ({"policies": []}, ["client token missing policies or roles"]),
        ({"type": ""}, ["token type must be client or management"]),
        (
            {"type": "management"},
            ["management token cannot be associated with policies or roles"],
        ),
        ({"name": "n" * 257}, ["token name too long"]),
        ({"policies": ["a"] * 1001}, ["more than 1000 policies"]),
        ({"policies": ["a" * 257]}, ["policies with a name longer than 256"]),
        (
            {"expiration_ttl": 10**9},
            ["expiration time cannot be less than 1m0s in the future (was 1s)"],
        ),
        (
            {"expiration_ttl": 8761 * 60 * MINUTE},
            ["expiration time cannot be more than 8760h0m0s in the future (was 8761h0m0s)"],
        ),
        (
            {"expiration_ttl": -MINUTE},
            [
                "token expiration TTL '-1m0s' should not be negative",
                "expiration time cannot be before create time",
                "expiration time cannot be less than 1m0s in the future (was -1m0s)",
            ],
        ),
    ],
)
async def test_invalid_token_is_rejected_with_a_reason(
    requested: dict[str, Any], errors: list[str]
) -> None:
    async with managed() as operator:
        with pytest.raises(InvalidRequestError) as caught:
            await operator.token(**{"policies": ["readers"], **requested})
        head, *rest = caught.value.message.split("\n\t* ")
        plural = "errors" if len(errors) > 1 else "error"
        assert head == f"token 0 invalid: {len(errors)} {plural} occurred:"
        assert "\n\t* ".join(rest).strip() == "\n\t* ".join(errors)


async def test_token_expiration_time_must_be_a_valid_timestamp() -> None:
    async with managed() as operator:
        now_ns = operator.world.leader.server.core.clock.now_ns()
        end = from_ns(now_ns + 30 * MINUTE)
        assert (await operator.token("a", expiration_time=end))["ExpirationTime"] == end
        for text in ("soon", "2026-01-01T00:00:00"):
            with pytest.raises(InvalidRequestError, match="not a valid timestamp"):
                await operator.token("a", expiration_time=text)


async def test_token_secret_lifetime_and_locality_are_immutable() -> None:
    async with managed() as operator:
        token = await operator.token("a", name="ann", expiration_ttl=10 * MINUTE)
        same = {
            "accessor_id": token["AccessorID"],
            "expiration_ttl": 10 * MINUTE,
            "expiration_time": token["ExpirationTime"],
        }
        changed = await operator.token("b", name="bob", secret_id=UUID, **same)
        assert (changed["Name"], changed["Policies"]) == ("bob", ["b"])
        assert changed["SecretID"] == token["SecretID"]
        assert changed["Hash"] != token["Hash"]
        everything = await operator.token(type="management", name="bob", **same)
        assert (everything["Type"], everything["Policies"]) == ("management", None)
        with pytest.raises(InvalidRequestError) as caught:
            await operator.token("b", accessor_id=token["AccessorID"], is_global=True)
        for message in ("toggle global mode", "update expiration TTL", "update expiration time"):
            assert f"* cannot {message}" in caught.value.message


async def test_an_update_that_repeats_the_ttl_without_the_time_keeps_the_expiry() -> None:
    async with managed() as operator:
        token = await operator.token("a", expiration_ttl=10 * MINUTE)
        accessor_id = token["AccessorID"]
        changed = await operator.token("b", accessor_id=accessor_id, expiration_ttl=10 * MINUTE)
        assert (changed["Policies"], changed["ExpirationTime"]) == (["b"], token["ExpirationTime"])
        with pytest.raises(InvalidRequestError, match="cannot update expiration TTL"):
            await operator.token("b", accessor_id=accessor_id, expiration_ttl=20 * MINUTE)


async def test_lost_client_token_can_be_recreated_with_the_same_ids() -> None:
    async with managed() as operator:
        lost = await operator.token("a")
        await operator.write_by_id(acl.DELETE_TOKEN, lost["AccessorID"])
        unknown = rf"^cannot find token {lost['AccessorID']}$"
        ids = {"accessor_id": lost["AccessorID"], "secret_id": lost["SecretID"]}
        for invalid in ({"secret_id": ""}, {"secret_id": "easy"}, {"type": "management"}):
            with pytest.raises(InvalidRequestError, match=unknown):
                await operator.token("a", **{**ids, **invalid})
        again = await operator.token("a", **ids)
        assert (again["AccessorID"], again["SecretID"]) == tuple(ids.values())


async def test_retried_request_creates_one_token() -> None:
    async with managed() as operator:
        request = TokenWrite(wanted=ACLToken(type="client", policies=["a"]))
        first = await operator.write(acl.UPSERT_TOKEN, request, request_id="same")
        assert await operator.write(acl.UPSERT_TOKEN, request, request_id="same") == first
        assert len(await operator.get(acl.LIST_TOKENS)) == 2


async def test_unknown_tokens_and_roles_are_rejected_by_name() -> None:
    async with managed() as operator:
        with pytest.raises(InvalidRequestError, match=r"^cannot find role none$"):
            await operator.token(roles=[ACLTokenRoleLink(name="none")])
        with pytest.raises(
            InvalidRequestError, match=rf"^Cannot delete nonexistent tokens: {UUID}$"
        ):
            await operator.write_by_id(acl.DELETE_TOKEN, UUID)
        with pytest.raises(NotFoundError, match=r"^ACL token not found$"):
            await operator.get(acl.GET_TOKEN, UUID)


# -- roles ----------------------------------------------------------------------------------------------


async def test_role_needs_a_unique_name_and_existing_policies() -> None:
    async with managed() as operator:
        await operator.policy("readers")
        role = await operator.role("team", "readers", "readers", description="all")
        assert role["Policies"] == [{"Name": "readers"}]
        assert await operator.get(acl.LIST_ROLES) == [role]
        assert await operator.get(acl.GET_ROLE_BY_NAME, "team") == role
        renamed = await operator.role("crew", "readers", id=role["ID"])
        assert (renamed["ID"], renamed["Name"], renamed["Description"]) == (role["ID"], "crew", "")
        for change, message in (
            ({"name": "crew"}, "^role with name crew already exists$"),
            ({"name": "x", "id": UUID}, f"^cannot find role {UUID}$"),
            ({"name": "a_b"}, "role 0 invalid: 1 error occurred:\n\t\\* invalid name 'a_b'"),
            ({"name": "a", "description": "d" * 257}, "description longer than 256"),
            ({"name": "n" * 9999}, "invalid name 'n{256}'\n"),
        ):
            with pytest.raises(InvalidRequestError, match=message):
                await operator.role(change.pop("name"), "readers", **change)
        with pytest.raises(InvalidRequestError, match="at least one policy should be specified"):
            await operator.role("x")
        with pytest.raises(InvalidRequestError, match=r"^cannot find policy none$"):
            await operator.role("x", "none")
        await operator.write_by_id(acl.DELETE_ROLE, role["ID"])
        with pytest.raises(NotFoundError, match=r"^ACL role not found$"):
            await operator.get(acl.GET_ROLE, role["ID"])


def test_requests_with_secrets_do_not_show_them() -> None:
    for request in (
        TokenWrite(wanted=ACLToken(secret_id="hidden")),
        BootstrapWrite(request=BootstrapRequest(bootstrap_secret="hidden")),
        OneTimeTokenExchange(request=OneTimeTokenExchangeRequest(one_time_secret_id="hidden")),
    ):
        assert "hidden" not in repr(request)
