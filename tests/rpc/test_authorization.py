"""Required capabilities, their scope, and their enforcement on the server that handles the call."""

import asyncio
import itertools
from typing import Any

import msgspec
import pytest

from nomadpy.acl.compiled import compile_rights
from nomadpy.acl.permissions import EVERYTHING
from nomadpy.acl.policy import parse_rules
from nomadpy.acl.principal import NOBODY, Principal
from nomadpy.models import calls
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.envelope import Answer, QueryOptions, WriteOptions
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.jobs.task import Task
from nomadpy.rpc.acl_guard import LOOK_AGAIN_S, Guard, Identified
from nomadpy.rpc.authorization import NO_SUCH_ID, NoObjects, rule_for
from nomadpy.rpc.caller import Stream
from nomadpy.rpc.dispatch import CallContext, Dispatcher, Handler
from nomadpy.rpc.method import ANYONE, AnyMethod
from nomadpy.rpc.methods import (
    METHODS,
    allocs,
    client,
    images,
    jobs,
    nodes,
    proxies,
    quotas,
    status,
    variables,
    web_certificates,
)
from nomadpy.runtime.errors import NotFoundError, PermissionDeniedError
from tests.support.memory_stream import CLIENT, SERVER

ALLOC = "5a3b1e8c-0000-4000-8000-000000000001"
OTHER = "5a3b1e8c-0000-4000-8000-000000000002"
READER = 'namespace "dev" { policy = "read" }'


class ChangingObjects(NoObjects):
    """One allocation, in the namespace dev. It changes all the time."""

    changes = itertools.count(1)

    def __init__(self) -> None:
        self.index = next(self.changes)

    def alloc(self, alloc_id: str) -> Allocation | None:
        group = TaskGroup(
            name="g", tasks=[Task(name="t", driver="raw_exec"), Task(name="d", driver="docker")]
        )
        stored = Allocation(
            id=ALLOC, namespace="dev", task_group="g", job=Job(id="j", task_groups=[group])
        )
        return stored if alloc_id == ALLOC else None


class FakeAuthenticator:
    """Tokens and their rules. `acknowledged` holds committed tokens that this node has not seen yet."""

    required = True

    def __init__(self, **rules: str) -> None:
        self.permissions = {
            token: compile_rights([parse_rules(text)]) for token, text in rules.items()
        }
        self.acknowledged: dict[str, Any] = {}
        self.call_count = 0

    def trusts(self, peer: object) -> bool:
        return peer is SERVER

    def known(self, token: str, *, live: bool) -> Principal | None:
        return None

    async def identify(self, token: str, *, newest: bool, live: bool) -> Identified:
        self.call_count += 1
        if newest:
            self.permissions.update(self.acknowledged)
        if not token:
            return Identified(NOBODY, newest)
        permissions = EVERYTHING if token == "root" else self.permissions.get(token)
        principal = Principal(kind="token", rights=permissions, name=token) if permissions else None
        return Identified(principal, newest)


def decide(method: AnyMethod[Any], rules: str, request: Any) -> Any:
    """Return the request as the handler would receive it."""
    rule = method.authorize or rule_for(method.needs)
    return rule(method.needs, compile_rights([parse_rules(rules)]), request, ChangingObjects())


def denied(method: AnyMethod[Any], rules: str, request: Any) -> bool:
    try:
        decide(method, rules, request)
    except PermissionDeniedError:
        return True
    return False


def read_in(namespace: str, object_id: str = "") -> calls.Read:
    return calls.Read(id=object_id, options=QueryOptions(namespace=namespace))


@pytest.mark.parametrize("method", [proxies.ROUTES, web_certificates.LIST, images.LIST])
def test_a_team_can_ask_for_all_namespaces_as_the_ui_does(method) -> None:
    assert not denied(method, READER, read_in("*"))
    assert denied(method, READER, read_in("other"))


def test_allocation_namespace_overrides_the_request_namespace() -> None:
    assert decide(allocs.GET, READER, read_in("default", ALLOC)).id == ALLOC
    assert denied(allocs.GET, 'namespace "default" { policy = "deny" }', read_in("dev", ALLOC))


def test_hidden_allocation_looks_nonexistent() -> None:
    other_namespace = 'namespace "default" { policy = "write" }'
    assert decide(allocs.GET, other_namespace, read_in("default", ALLOC)).id == NO_SUCH_ID
    assert decide(allocs.GET, other_namespace, read_in("default", OTHER)).id == OTHER
    assert denied(allocs.GET, other_namespace, read_in("dev", ALLOC))
    assert denied(allocs.GET, other_namespace, read_in("dev", OTHER))


def reason(method: AnyMethod[Any], rules: str, request: Any) -> str:
    with pytest.raises(PermissionDeniedError) as caught:
        decide(method, rules, request)
    assert caught.value.message == "Permission denied"
    return str(caught.value.details["reason"])


def test_denial_names_the_missing_capability() -> None:
    rules = 'namespace "shop" { policy = "read" }'
    dispatch = calls.JobDispatch(job_id="j", options=WriteOptions(namespace="shop"))
    assert reason(jobs.DISPATCH, rules, dispatch) == "lacks dispatch-job in namespace shop"
    assert reason(quotas.DELETE, rules, read_in("shop")) == 'lacks quota { policy = "write" }'
    assert reason(variables.GET, rules, read_in("shop", "app/db")) == (
        "lacks read for variable app/db in namespace shop"
    )
    run = calls.ExecStart(alloc_id=ALLOC, task="t", command=["ls"], namespace="dev")
    write = 'namespace "dev" { policy = "write" }'
    assert reason(client.ALLOC_EXEC, write, run) == "lacks alloc-node-exec in namespace dev"


@pytest.mark.parametrize("method", [jobs.REGISTER, jobs.PLAN, jobs.VALIDATE])
def test_cross_namespace_dependency_requires_read_access(
    method: AnyMethod[Any],
) -> None:
    write = 'namespace "dev" { policy = "write" }'
    needs = [{"Job": "db"}, {"Job": "db", "Namespace": "shop"}]
    job = {"ID": "j", "TaskGroups": [{"Name": "g", "DependsOn": needs}]}
    request = calls.JobWrite(job=job, options=WriteOptions(namespace="dev"))
    assert reason(method, write, request) == "lacks read-job in namespace shop"
    assert not denied(method, write + 'namespace "shop" { policy = "read" }', request)
    job["TaskGroups"] = [{"Name": "g", "DependsOn": needs[:1]}]
    assert not denied(method, write, request)


def test_denial_does_not_reveal_whether_an_object_exists() -> None:
    other_namespace = 'namespace "default" { policy = "write" }'
    for namespace in ("dev", "other"):
        hidden, absent = (
            reason(allocs.GET, other_namespace, read_in(namespace, alloc_id))
            for alloc_id in (ALLOC, OTHER)
        )
        assert hidden == absent == f"lacks read-job in namespace {namespace}"


def test_wildcard_list_is_open_but_a_single_namespace_is_checked() -> None:
    assert not denied(jobs.LIST, READER, read_in("*"))
    assert not denied(jobs.LIST, READER, read_in("dev"))
    assert denied(jobs.LIST, READER, read_in("default"))


@pytest.mark.parametrize("namespace", ["options", "body"])
def test_job_is_authorized_in_its_effective_namespace(namespace: str) -> None:
    options = WriteOptions(namespace="dev" if namespace == "options" else "")
    job = {"ID": "x", "Namespace": "default" if namespace == "options" else "dev"}
    request = calls.JobWrite(job=job, options=options)
    assert not denied(jobs.REGISTER, 'namespace "dev" { policy = "write" }', request)
    assert denied(jobs.REGISTER, 'namespace "default" { policy = "write" }', request)


@pytest.mark.parametrize(
    ("capability", "read_only", "allowed"),
    [
        ("", False, False),
        ("mount-readonly", True, True),
        ("mount-readonly", False, False),
        ("mount-readwrite", False, True),
    ],
)
def test_a_job_needs_the_host_volumes_that_it_mounts(
    capability: str, read_only: bool, allowed: bool
) -> None:
    rules = 'namespace "default" { policy = "write" }\n'
    if capability:
        rules += f'host_volume "data" {{ capabilities = ["{capability}"] }}'
    volume = {"Type": "host", "Source": "data", "ReadOnly": read_only}
    job = {"ID": "x", "TaskGroups": [{"Volumes": {"v": volume}}]}
    assert denied(jobs.REGISTER, rules, calls.JobWrite(job=job)) is not allowed


def test_exec_into_an_unisolated_task_needs_an_extra_capability() -> None:
    rules = 'namespace "dev" { capabilities = ["alloc-exec"%s] }'
    for task, needs_node_exec in (("t", True), ("d", False), ("", True)):
        request = calls.ExecStart(alloc_id=ALLOC, task=task, command=["sh"])
        assert denied(client.ALLOC_EXEC, rules % "", request) is needs_node_exec
        assert not denied(client.ALLOC_EXEC, rules % ', "alloc-node-exec"', request)


def test_variables_are_authorized_by_path_and_operation() -> None:
    rules = 'namespace "default" { variables { path "app/*" { capabilities = ["write"] } } }'
    for path, operation, allowed in (
        ("app/x", "set", True),
        ("app/x", "lock-acquire", True),
        ("app/x", "delete", False),
        ("db", "set", False),
    ):
        request = calls.VariableApply(path=path, op=operation)
        assert denied(variables.APPLY, rules, request) is not allowed


# -- the guard ----------------------------------------------------------------------------------------------


def guarded(authenticator: FakeAuthenticator) -> Dispatcher:
    dispatcher = Dispatcher()
    dispatcher.guard = Guard(authenticator, ChangingObjects)
    return dispatcher


async def read(
    dispatcher: Dispatcher, method: Any, token: str, object_id: str = "", namespace: str = "dev"
) -> Answer:
    request = calls.Read(id=object_id, options=QueryOptions(token=token, namespace=namespace))
    response: Answer = await dispatcher.dispatch_local(method, request, CallContext(peer=CLIENT))
    return response


async def name(context: CallContext, request: calls.Read) -> Answer:
    return Answer(body=(context.principal.name or context.principal.kind).encode())


async def test_handler_receives_the_caller() -> None:
    dispatcher = guarded(FakeAuthenticator(reader=READER))
    dispatcher.register(jobs.GET, name)
    dispatcher.register(status.LEADER, name)
    assert (await read(dispatcher, jobs.GET, "reader")).body == b"reader"
    for token in ("", "garbage"):
        assert (await read(dispatcher, status.LEADER, token)).body == b"anonymous"
        with pytest.raises(PermissionDeniedError, match=r"^Permission denied$"):
            await read(dispatcher, jobs.GET, token)
    request = msgspec.msgpack.encode(calls.Read(options=QueryOptions(token="garbage")))
    with pytest.raises(PermissionDeniedError):
        await dispatcher.dispatch("Job.Get", request, CallContext(peer=CLIENT))


async def test_without_access_control_no_token_is_looked_up() -> None:
    authenticator = FakeAuthenticator()
    authenticator.required = False
    dispatcher = guarded(authenticator)
    dispatcher.register(jobs.GET, name)
    assert (await read(dispatcher, jobs.GET, "garbage")).body == b"open"
    assert authenticator.call_count == 0


async def test_denial_accounts_for_writes_acknowledged_elsewhere() -> None:
    for token in ("new", "changed"):
        authenticator = FakeAuthenticator(changed='node { policy = "read" }')
        authenticator.acknowledged = FakeAuthenticator(new=READER, changed=READER).permissions
        dispatcher = guarded(authenticator)
        dispatcher.register(jobs.GET, name)
        assert (await read(dispatcher, jobs.GET, token)).body == token.encode()


async def test_error_names_the_requested_id() -> None:
    async def missing(_: CallContext, request: calls.Read) -> Answer:
        raise NotFoundError(f"unknown allocation {request.id}")

    dispatcher = guarded(FakeAuthenticator(reader='namespace "default" { policy = "read" }'))
    dispatcher.register(allocs.GET, missing)
    for object_id in (ALLOC, OTHER):
        with pytest.raises(NotFoundError, match=f"^unknown allocation {object_id}$"):
            await read(dispatcher, allocs.GET, "reader", object_id, "default")


async def test_blocking_query_is_authorized_when_it_returns() -> None:
    authenticator = FakeAuthenticator(reader=READER)
    waiting = asyncio.Event()

    async def slow(_: CallContext, request: calls.Read) -> Answer:
        await waiting.wait()
        return Answer(body=b"secret")

    dispatcher = guarded(authenticator)
    dispatcher.register(jobs.GET, slow)
    pending = asyncio.create_task(read(dispatcher, jobs.GET, "reader"))
    await asyncio.sleep(1)
    authenticator.permissions.clear()
    waiting.set()
    with pytest.raises(PermissionDeniedError):
        await pending


async def test_token_just_created_on_another_server_is_accepted() -> None:
    authenticator = FakeAuthenticator()
    authenticator.acknowledged["fresh"] = compile_rights([parse_rules(READER)])
    principal = await Guard(authenticator, ChangingObjects).who("fresh")
    assert principal is not None
    assert principal.name == "fresh"
    assert await Guard(authenticator, ChangingObjects).who("never made") is None


async def test_stream_ends_when_its_caller_loses_permission() -> None:
    async def follow(_: CallContext, request: calls.LogsRead, stream: Stream) -> None:
        while True:
            await stream.send(b"line")
            await asyncio.sleep(0.5)

    authenticator = FakeAuthenticator(reader='namespace "dev" { capabilities = ["read-logs"] }')
    dispatcher = guarded(authenticator)
    dispatcher.register_stream(client.LOGS, follow)
    loop = asyncio.get_running_loop()
    request = calls.LogsRead(alloc_id=ALLOC, task="t", type="stdout", token="reader")
    async with dispatcher.open_local(client.LOGS, request, CallContext(peer=CLIENT)) as stream:
        started = loop.time()
        while loop.time() < started + 3 * LOOK_AGAIN_S:
            assert await stream.receive() == b"line"
        authenticator.permissions.clear()
        revoked = loop.time()
        with pytest.raises(PermissionDeniedError):
            while True:
                await stream.receive()
        assert loop.time() - revoked <= LOOK_AGAIN_S


async def test_agent_trusts_calls_from_a_server() -> None:
    async def stats(context: CallContext, request: calls.NodeRead) -> Answer:
        return Answer(body=context.principal.kind.encode())

    dispatcher = guarded(FakeAuthenticator())
    dispatcher.register(client.STATS, stats)
    response = await dispatcher.dispatch_local(
        client.STATS, calls.NodeRead(), CallContext(peer=SERVER)
    )
    assert response.body == b"open"
    with pytest.raises(PermissionDeniedError):
        await dispatcher.dispatch_local(client.STATS, calls.NodeRead(), CallContext(peer=CLIENT))


async def test_forwarded_call_is_authorized_at_its_destination() -> None:
    def forwarding_handler(_: Handler[calls.Read, Answer]) -> Handler[calls.Read, Answer]:
        async def forward(context: CallContext, request: calls.Read) -> Answer:
            return Answer(body=b"forwarded")

        return forward

    authenticator = FakeAuthenticator()
    dispatcher = guarded(authenticator)
    dispatcher.register(jobs.GET, name, route=forwarding_handler)
    assert (await read(dispatcher, jobs.GET, "garbage")).body == b"forwarded"
    assert authenticator.call_count == 0


def test_every_method_that_users_may_call_names_a_capability_unless_it_is_open_to_all() -> None:
    missing = {
        name for name, method in METHODS.items() if method.roles == ANYONE and not method.needs
    }
    assert missing == {
        "ACL.Bootstrap",  # possible once
        "ACL.ExchangeOneTimeToken",  # its body is the credential
        "Cluster.Authority",  # a certificate, which every TLS handshake already exposes
        "Cluster.Join",  # its join token is the credential
        "ACL.GetPolicy",  # these return the caller's own data
        "ACL.GetRoleByID",
        "ACL.GetRoleByName",
        "Event.Stream",  # each topic has a capability of its own
        "ACL.GetToken",
        "ACL.ListAuthMethods",  # these are for callers without a token
        "ACL.Login",
        "ACL.OIDCAuthURL",
        "ACL.OIDCCompleteAuth",
        "ACL.ListPolicies",  # also the caller's own data
        "ACL.ListRoles",
        "ACL.UpsertOneTimeToken",
        "ACL.WhoAmI",
        "Executor.Message",  # these require an executor's workload identity
        "Executor.Stream",
        "Executor.Update",
        "Keyring.JWKS",
        "Keyring.GetConfig",
        "Namespace.Get",  # shows what the caller may see
        "Namespace.List",
        "Search.Fuzzy",
        "Search.Prefix",
        "Status.Leader",
        "Status.Peers",
        "Status.Regions",
        "Status.Servers",
    }


def test_agent_methods_need_no_capabilities() -> None:
    assert all(not m.needs for m in METHODS.values() if m.roles != ANYONE)
    assert nodes.LIST.needs == ("node:read",)
