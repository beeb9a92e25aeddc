"""What tokens and workload identities can do in the KV store."""

import itertools
import random

import pytest

from nomadpy.acl.compiled import compile_rights
from nomadpy.acl.policy import parse_rules
from nomadpy.acl.workload import Workload, WorkloadRights
from nomadpy.models import calls
from nomadpy.models.access.acl import JobACL
from nomadpy.models.envelope import WriteOptions
from nomadpy.models.jobs.stack_meta import JOB_FILE_KEY, STACK_KEY
from nomadpy.rpc.methods import jobs, variables
from nomadpy.runtime.errors import InvalidRequestError, PermissionDeniedError
from tests.server.access.access_control.test_access_control import ROOT, controlled, put
from tests.server.access.identity.test_workload_access import identity_of
from tests.support.server.acl_world import Operator
from tests.support.server.kv_client import KVClient
from tests.support.server.server_world import job


def rules(paths, namespace="default"):
    lines = (
        f'path "{path}" {{ capabilities = ["{granted}"] }}\n' for path, granted in paths.items()
    )
    return f'namespace "{namespace}" {{\n kv {{\n{"".join(lines)}}}\n}}'


async def client_with(world, paths):
    operator, name = Operator(world, ROOT), world.entropy.uuid()
    await operator.policy(name, rules(paths))
    return KVClient(world, token=(await operator.token(name))["SecretID"])


async def assert_denied(*requests):
    for request in requests:
        with pytest.raises(PermissionDeniedError):
            await request


async def test_a_token_sees_and_changes_only_the_keys_that_its_rules_allow():
    async with controlled(1) as (world, _):
        root = KVClient(world, token=ROOT)
        for key in ("app/a", "app/locked/a", "app/secret/a", "names/a", "other"):
            await root.put(key)
        paths = {
            "app/*": "write",
            "app/locked/*": "read",
            "app/secret/*": "deny",
            "names/*": "list",
        }
        user = await client_with(world, paths)
        assert await user.keys() == ["app/a", "app/locked/a", "names/a"]
        assert await user.keys("app/", "/") == ["app/a", "app/locked/"]
        assert list(await user.values("", "recurse")) == ["app/a", "app/locked/a"]
        results = (await user.transact(("get-tree", "")))["Results"]
        assert [result["KV"]["Key"] for result in results] == ["app/a", "app/locked/a"]
        await assert_denied(
            user.get("names/a"),
            user.get("missing"),
            user.put("app/locked/a"),
            user.apply("delete-tree", "app/"),
            user.transact(("set", "app/b"), ("check-not-exists", "other")),
            KVClient(world).keys(),
            KVClient(world).session(),
        )
        assert await user.apply("delete-tree", "app/a")
        assert len(await root.keys()) == 4


async def test_destroying_a_session_requires_write_access_to_the_keys_that_it_holds():
    async with controlled(1) as (world, _):
        await world.node()
        owner, other = [await client_with(world, {path: "write"}) for path in ("db/*", "web/*")]
        session = await owner.session()
        assert await owner.apply("lock", "db/leader", session=session)
        await assert_denied(other.destroy(session))
        await owner.destroy(session)
        assert await owner.sessions() == []


async def test_a_task_can_use_its_own_namespace_until_a_policy_narrows_that():
    async with controlled(1) as (world, _):
        node, root = await world.node(), KVClient(world, token=ROOT)
        await put(world, ROOT, "web")
        token = await identity_of(world, node, "web")
        await (await root.namespace("infra", shared_with=["default"])).put("shared")
        task, other_namespace = KVClient(world, token=token), KVClient(world, "infra", token)
        assert await task.apply("lock", "leader", session=await task.session())
        assert await task.keys() == ["leader", "shared"]
        await assert_denied(
            other_namespace.get("shared"), other_namespace.put("shared"), other_namespace.session()
        )
        narrowed = rules({"*": "deny", "web/*": "write"})
        bound = JobACL(namespace="default", job_id="web")
        await Operator(world, ROOT).policy("web", narrowed, job_acl=bound)
        await task.put("web/a")
        assert await task.keys() == ["web/a"]
        await assert_denied(task.get("leader"), task.apply("delete-tree", ""))


@pytest.mark.parametrize("is_job_file", [False, True])
async def test_a_converted_service_has_only_the_keys_that_a_policy_grants(is_job_file):
    async with controlled(1) as (world, _):
        node = await world.node()
        await KVClient(world, token=ROOT).put("billing/key")
        meta = {STACK_KEY: "blog"} | ({JOB_FILE_KEY: "true"} if is_job_file else {})
        write = calls.JobWrite(job=job("web", Meta=meta), options=WriteOptions(token=ROOT))
        await world.call(jobs.REGISTER, write)
        task = KVClient(world, token=await identity_of(world, node, "web"))
        if is_job_file:
            assert await task.keys() == ["billing/key"]
            return
        await assert_denied(
            task.get("billing/key"), task.put("billing/key"), task.keys(), task.session()
        )
        bound = JobACL(namespace="default", job_id="web")
        await Operator(world, ROOT).policy("web", rules({"web/*": "write"}), job_acl=bound)
        await task.put("web/a")
        assert await task.keys() == ["web/a"]
        await assert_denied(task.get("billing/key"), task.apply("delete-tree", ""))


def test_a_recursive_delete_is_never_allowed_over_a_key_that_cannot_be_written():
    rng, allowed = random.Random(1), 0
    keys = ["".join(word) for size in range(5) for word in itertools.product("ab/", repeat=size)]
    for _ in range(200):
        policies = []
        for _ in range(rng.randint(0, 4)):
            path = rng.choice("ab*") + "".join(rng.choices("ab/*", k=rng.randint(0, 2)))
            capability = rng.choice(["write", "write", "read", "deny"])
            text = rules({path: capability}, rng.choice(["default", "*", "def*", "other"]))
            policies.append(parse_rules(text))
        token = compile_rights(policies)
        for permissions in (token, WorkloadRights(Workload("default", "j", "g", "t"), token)):
            denied = [key for key in keys if not permissions.allows_key("default", key, "write")]
            for prefix in keys[:13]:
                if permissions.allows_key_tree("default", prefix, "write"):
                    allowed += 1
                    assert not [key for key in denied if key.startswith(prefix)], policies
    assert allowed > 1000


def test_an_unknown_capability_is_rejected_by_name():
    with pytest.raises(InvalidRequestError, match="Invalid key capability 'destroy'"):
        parse_rules(rules({"a": "destroy"}))


async def test_only_members_and_explicit_rules_can_change_a_databases_keys():
    async with controlled(1) as (world, _):
        node, root, scope = await world.node(), KVClient(world, token=ROOT), "service/db-0123abcd/"
        record = {"path": "nomad/jobs/db/postgres", "items": {"id": "db-0123abcd"}}
        await root.call(variables.APPLY, calls.VariableApply, op="set", **record)
        for name in ("db", "web"):
            await put(world, ROOT, name)
        member, web = [
            KVClient(world, token=await identity_of(world, node, name)) for name in ("db", "web")
        ]
        session = await member.session()
        assert await member.apply("lock", f"{scope}leader", session=session)
        await member.renew(session)
        await assert_denied(
            web.put(f"{scope}config"),
            web.transact(("set", "own"), ("delete", f"{scope}leader")),
            web.apply("unlock", f"{scope}leader", session=session),
            *(web.apply("delete-tree", scope[:length]) for length in range(len(scope) + 1)),
            web.renew(session),
            web.destroy(session),
        )
        await web.put("service/other-0123abcd/config")
        await web.apply("delete-tree", "service/other")
        await (await root.namespace("infra", shared_with=["default"])).put(f"{scope}failover")
        assert await member.keys(scope) == [f"{scope}leader"]
        await (await client_with(world, {"*": "write"})).put(f"{scope}config")
        bound = JobACL(namespace="default", job_id="web")
        await Operator(world, ROOT).policy("web", rules({"service/db-*": "write"}), job_acl=bound)
        await web.put(f"{scope}config")
