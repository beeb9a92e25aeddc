"""Every route with every kind of token, on a leader, a follower and a client (see access_table.py)."""

from __future__ import annotations

import asyncio
import contextlib
import json
import socket
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any, NamedTuple

import aiohttp
import pytest
from aiohttp import WSCloseCode

from nomadpy.api import ui
from nomadpy.api.app import _MODULES
from nomadpy.api.routes import jobs as job_routes
from nomadpy.api.routing import Router
from nomadpy.config.load import load_text
from nomadpy.daemon.process import Node
from nomadpy.models.jobs.stack_meta import STACK_KEY
from nomadpy.models.stacks.history import add_release, record_items
from nomadpy.models.stacks.variables import record_path
from nomadpy.rpc.acl_guard import LOOK_AGAIN_S
from nomadpy.stacks.record import Record
from nomadpy.ui_worker.operations import OPERATIONS
from tests.support.api.access_table import (
    ANY,
    OPEN,
    READ_CAPABILITIES,
    ROWS,
    UNTESTED_ROUTES,
    WEB_ROWS,
    WRITE_CAPABILITIES,
    Row,
)

MISSING_ID = "12345678-1234-4234-8234-123456789012"
CONCURRENCY = 16

POLICIES = {
    "reader": """
        namespace "red" { policy = "read"
          kv { path "*" { capabilities = ["read"] } }
          variables { path "*" { capabilities = ["list", "read"] } } }
        node { policy = "read" }
        agent { policy = "read" }
        operator { policy = "read" }
        quota { policy = "read" }
        plugin { policy = "list" }
        node_pool "*" { policy = "read" }""",
    "writer": """
        namespace "red" { policy = "write"
          kv { path "*" { capabilities = ["write"] } }
          variables { path "*" { capabilities = ["list", "read", "write", "destroy"] } } }
        node { policy = "write" }
        agent { policy = "write" }
        operator { policy = "write" }
        quota { policy = "write" }
        plugin { policy = "read" }
        node_pool "*" { policy = "write" }""",
    "outsider": """
        namespace "blue" { policy = "write"
          kv { path "*" { capabilities = ["write"] } }
          variables { path "*" { capabilities = ["list", "read", "write", "destroy"] } } }""",
}
LEVELS = ("node", "agent", "operator", "quota")
GRANTED: dict[str, set[str]] = {
    "reader": {f"namespace:{capability}" for capability in (*READ_CAPABILITIES, "*")}
    | {f"{scope}:read" for scope in (*LEVELS, "node_pool", "variables")}
    | {"operator:keyring-read", "plugin:list", "kv:list", "kv:read"},
    "writer": {f"namespace:{capability}" for capability in (*WRITE_CAPABILITIES, "*")}
    | {
        f"{scope}:{level}"
        for scope in (*LEVELS, "node_pool", "variables")
        for level in ("read", "write")
    }
    | {
        "node_pool:delete",
        "variables:destroy",
        "kv:list",
        "kv:read",
        "kv:write",
        "operator:snapshot-save",
        "plugin:list",
        "plugin:read",
    }
    | {f"operator:keyring-{action}" for action in ("read", "rotate", "delete")},
    "outsider": set(),
}
"""What the policies grant in the namespace red."""
FOLLOWED = (
    "/v1/client/fs/logs/{alloc}?task=t&type=stdout&follow=true&namespace=red",
    "/v1/agent/monitor",
)
CALLERS = ("nobody", "garbage", "expired", *POLICIES, "management")


class Cluster(NamedTuple):
    """nodes: API addresses by role. tokens: secrets by caller. names: existing objects for the placeholders."""

    nodes: dict[str, str]
    tokens: dict[str, str]
    names: dict[str, str]
    session: aiohttp.ClientSession


class Response(NamedTuple):
    status: int
    body: str


def is_allowed(caller: str, needs: str) -> bool:
    """Whether the table expects access to be granted."""
    if needs == OPEN or caller == "management":
        return True
    if needs == ANY:
        return caller not in ("garbage", "expired")
    granted = GRANTED.get(caller, set())
    return all(
        any(capability in granted for capability in part.split("|")) for part in needs.split("&")
    )


# -- the cluster ----------------------------------------------------------------------------------------------


def free_ports(count: int) -> list[int]:
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    ports = [sock.getsockname()[1] for sock in sockets]
    for sock in sockets:
        sock.close()
    return ports


def configuration(directory: Path, number: int, ports: list[int], rpc: list[int]) -> str:
    """Return the config of a server, or of the client, which learns from the servers that ACLs are enabled."""
    servers = ", ".join(f'"127.0.0.1:{port}"' for port in rpc[:2])
    role = (
        f"server {{\n enabled = true\n bootstrap_expect = 2\n retry_join = [{servers}]\n}}\n"
        'acl {\n enabled = true\n token_min_expiration_ttl = "1ms"\n}'
    )
    if number == 2:
        role = f'client {{\n enabled = true\n servers = [{servers}]\n}}\nplugin "mock_driver" {{}}'
    return (
        f'name = "n{number}"\ndata_dir = "{directory}/{number}"\nbind_addr = "127.0.0.1"\n'
        f"ports {{\n http = {ports[number]}\n rpc = {rpc[number]}\n}}\n{role}\n"
    )


async def send_request(
    session: aiohttp.ClientSession,
    method: str,
    url: str,
    token: str = "",
    body: Any = None,
    *,
    endless: bool = False,
) -> Response:
    headers = {"X-Nomad-Token": token} if token else {}
    data = body if body is None or isinstance(body, str) else json.dumps(body)
    async with session.request(
        method, url, data=data, headers=headers, allow_redirects=False
    ) as response:
        read = response.content.readline if endless and response.status == 200 else response.read
        return Response(response.status, (await read()).decode("utf-8", "replace"))


@asynccontextmanager
async def cluster(directory: Path) -> AsyncIterator[Cluster]:
    """Two servers and an agent in this process, with a job and a variable in the namespace red."""
    ports, rpc = free_ports(3), free_ports(3)
    async with AsyncExitStack() as stack:
        session = await stack.enter_async_context(aiohttp.ClientSession())
        tasks = await stack.enter_async_context(asyncio.TaskGroup())
        for number in range(3):
            (directory / str(number)).mkdir()
            node = Node(load_text(configuration(directory, number, ports, rpc)))
            stack.callback(tasks.create_task(node.run(), name=f"n{number}").cancel)
        apis = [f"http://127.0.0.1:{port}" for port in ports]

        async def until(path: str, condition: Any, token: str = "", method: str = "GET") -> Any:
            async with asyncio.timeout(60):
                while True:
                    try:
                        response = await send_request(session, method, apis[2] + path, token)
                        value = (
                            condition(json.loads(response.body)) if response.status == 200 else None
                        )
                    except (aiohttp.ClientError, ValueError):
                        value = None
                    if value:
                        return value
                    await asyncio.sleep(0.1)

        root = await until("/v1/acl/bootstrap", lambda body: body["SecretID"], method="PUT")

        async def put(path: str, body: Any) -> Any:
            response = await send_request(session, "PUT", apis[0] + path, root, body)
            assert response.status == 200, response
            return json.loads(response.body or "null")

        for namespace in ("red", "blue"):
            await put(f"/v1/namespace/{namespace}", {"Name": namespace})
        tokens = {"nobody": "", "garbage": "11111111-2222-4333-8444-555555555555"}
        tokens["management"] = root
        for name, rules in POLICIES.items():
            await put(f"/v1/acl/policy/{name}", {"Name": name, "Rules": rules})
            created = await put("/v1/acl/token", {"Type": "client", "Policies": [name]})
            tokens[name] = created["SecretID"]
        await until("/v1/nodes", lambda rows: rows and rows[0]["Status"] == "ready", root)
        # The node registered before its identity's signing key existed.
        await until("/v1/client/identity", lambda claims: claims, root)
        task = {"Name": "t", "Driver": "mock_driver", "Config": {"run_for": "1h"}}
        group = {"Name": "g", "Tasks": [{**task, "Resources": {"CPU": 20, "MemoryMB": 10}}]}
        update = {"MaxParallel": 1, "HealthCheck": "task_states", "MinHealthyTime": 1}
        job = {"ID": "web", "Datacenters": ["dc1"], "TaskGroups": [group], "Update": update}
        source = {"Source": "job", "Format": "hcl2"}
        await put("/v1/jobs?namespace=red", {"Job": job, "Submission": source})
        await put("/v1/var/app?namespace=red", {"Items": {"k": "v"}})
        alloc = await until(
            "/v1/job/web/allocations?namespace=red",
            lambda rows: rows and rows[0]["ClientStatus"] == "running" and rows[0],
            root,
        )
        deployment = await until("/v1/deployments?namespace=red", lambda rows: rows[0]["ID"], root)
        leader = await until("/v1/status/leader", lambda address: address, root)
        first = str(rpc[0]) in leader
        expired = await put(
            "/v1/acl/token", {"Type": "client", "Policies": ["writer"], "ExpirationTTL": "1s"}
        )
        tokens["expired"] = expired["SecretID"]
        async with asyncio.timeout(10):
            while (
                await send_request(session, "GET", f"{apis[0]}/v1/nodes", tokens["expired"])
            ).status == 200:
                await asyncio.sleep(0.1)
        names = {
            "job": "web",
            "variable": "app",
            "pool": "default",
            "alloc": alloc["ID"],
            "node": alloc["NodeID"],
            "eval": alloc["EvalID"],
            "deployment": deployment,
        }
        nodes = {"leader": apis[not first], "follower": apis[first], "client": apis[2]}
        try:
            yield Cluster(nodes, tokens, names, session)
        finally:
            # Tasks outlive their agent, and their directories contain mounts.
            await send_request(session, "DELETE", f"{apis[0]}/v1/job/web?namespace=red", root)
            await until(
                "/v1/job/web/allocations?namespace=red",
                lambda rows: all(row["ClientStatus"] == "complete" for row in rows),
                root,
            )
            async with asyncio.timeout(60):
                while list(directory.glob("2/alloc/*/t")):
                    await send_request(session, "PUT", f"{apis[2]}/v1/client/gc", root)
                    await asyncio.sleep(0.1)


# -- the matrix -----------------------------------------------------------------------------------------------


def substitute(value: Any, names: dict[str, str]) -> Any:
    """Fill in the placeholders of a path or body."""
    if isinstance(value, dict):
        return {key: substitute(item, names) for key, item in value.items()}
    if isinstance(value, str):
        for name, real in names.items():
            value = value.replace("{" + name + "}", real)
    return value


class Cell(NamedTuple):
    row: Row
    method: str
    node: str
    caller: str
    exists: bool

    def expected(self) -> int:
        row = self.row
        if not is_allowed(self.caller, row.needs):
            return 403
        if not self.exists:
            assert row.missing is not None
            return row.missing
        return row.on_client if self.node == "client" and row.on_client is not None else row.allowed

    async def send(self, cluster: Cluster, namespace: str = "red") -> Response:
        row = self.row
        # File requests always target an existing node, even if the other objects are missing.
        names = dict(cluster.names)
        if not self.exists:
            names = dict.fromkeys(names, MISSING_ID)
        url = f"{cluster.nodes[self.node]}{substitute(row.path, names)}?namespace={namespace}&{substitute(row.query, names)}"
        body = substitute(row.body, names)
        token = cluster.tokens[self.caller]
        return await send_request(
            cluster.session, self.method, url, token, body, endless=row.endless
        )


def cells() -> list[Cell]:
    matrix = []
    for row in ROWS:
        for method in row.methods.split():
            for node in ("leader", "follower", "client"):
                for caller in CALLERS:
                    for exists in (True, False) if row.missing is not None else (True,):
                        if exists and row.writes and is_allowed(caller, row.needs):
                            continue
                        matrix.append(Cell(row, method, node, caller, exists))
    return matrix


async def find_mismatch(cluster: Cluster, cell: Cell, limit: asyncio.Semaphore) -> str:
    async with limit:
        response = await cell.send(cluster)
    expected = cell.expected()
    if response.status == expected and (expected != 403 or response.body == "Permission denied"):
        return ""
    row = cell.row
    kind = "" if cell.exists else " (missing)"
    return (
        f"{cell.method} {row.path}{kind} by {cell.caller} on {cell.node}: {response.status}, not {expected}: "
        f"{response.body[:100]}"
    )


async def differs(cluster: Cluster, row: Row, node: str) -> str:
    """Describe any difference that reveals to an outsider whether an object exists in another namespace."""
    responses = []
    for exists in (True, False):
        response = await Cell(row, row.methods.split()[0], node, "outsider", exists).send(
            cluster, "blue"
        )
        body = response.body
        for name in cluster.names.values():
            body = body.replace(name, MISSING_ID)
        responses.append((response.status, body))
    return "" if responses[0] == responses[1] else f"{row.path} on {node}: {responses}"


async def status_for(api: str, line: str, token: bytes) -> int:
    """The answer to a token that no HTTP client would send."""
    host, _, port = api.removeprefix("http://").partition(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    head = f"{line} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\nX-Nomad-Token: "
    writer.write(head.encode() + token + b"\r\n\r\n")
    response = await reader.read()
    writer.close()
    return int(response.split(b" ", 2)[1])


async def refused_exec(cluster: Cluster, node: str, caller: str) -> bool:
    """Whether exec is denied, which a WebSocket reports in its close frame."""
    url = f"{cluster.nodes[node]}/v1/client/allocation/{cluster.names['alloc']}/exec"
    query = {"task": "t", "command": '["true"]', "namespace": "red"}
    headers = {"X-Nomad-Token": cluster.tokens[caller]}
    async with cluster.session.ws_connect(url, params=query, headers=headers) as opened:
        while (message := await opened.receive(timeout=20)).type is aiohttp.WSMsgType.TEXT:
            pass
        return message.data == WSCloseCode.POLICY_VIOLATION and message.extra == "Permission denied"


async def seconds_until_closed(cluster: Cluster, node: str, path: str) -> float:
    """Return how long a stream stays open after its token is revoked."""
    root, api = cluster.tokens["management"], cluster.nodes["leader"]
    request = {"Type": "client", "Policies": ["writer"]}
    created = json.loads(
        (await send_request(cluster.session, "PUT", f"{api}/v1/acl/token", root, request)).body
    )
    headers = {"X-Nomad-Token": created["SecretID"]}
    url = f"{cluster.nodes[node]}{substitute(path, cluster.names)}"
    async with cluster.session.get(url, headers=headers) as response:
        assert response.status == 200
        token = f"{api}/v1/acl/token/{created['AccessorID']}"
        assert (await send_request(cluster.session, "DELETE", token, root)).status == 200
        loop = asyncio.get_running_loop()
        revoked_s = loop.time()
        with contextlib.suppress(aiohttp.ClientError):
            # A stream that fails on the way ends without its last chunk.
            async with asyncio.timeout(30):
                while await response.content.readany():
                    pass
        return loop.time() - revoked_s


async def check_web_operations(cluster: Cluster) -> None:
    """Use only the client, because each agent starts its own workers."""

    async def call(method: str, path: str, body: Any = None) -> Any:
        url, root = f"{cluster.nodes['leader']}{path}?namespace=red", cluster.tokens["management"]
        response = await send_request(cluster.session, method, url, root, body)
        assert response.status == 200, response
        return json.loads(response.body)

    record = Record()
    group = {"Name": "g", "Count": 0, "Tasks": [{"Name": "t", "Driver": "mock_driver"}]}
    for release in "12":
        job = {"ID": "shop", "Meta": {STACK_KEY: "shop", "release": release}, "TaskGroups": [group]}
        await call("PUT", "/v1/jobs", {"Job": job})
        add_release(record, [await call("GET", "/v1/job/shop")], 1)
    await call("PUT", f"/v1/var/{record_path('shop')}", {"Items": record_items(record, {})})
    # Denied callers go first, while there is still something to change.
    for allowed, release in ((False, "2"), (True, "1")):
        mismatches = [
            await find_mismatch(
                cluster, Cell(row, row.methods, "client", caller, True), asyncio.Semaphore()
            )
            for row in WEB_ROWS
            for caller in CALLERS
            if is_allowed(caller, row.needs) == allowed
        ]
        assert not any(mismatches), "\n".join(filter(None, mismatches))
        assert (await call("GET", "/v1/job/shop"))["Meta"]["release"] == release
    assert not any([await differs(cluster, row, "client") for row in WEB_ROWS if row.missing])


@pytest.mark.real_time
async def test_every_route_matches_the_access_table(tmp_path: Path) -> None:
    async with cluster(tmp_path) as running:
        limit = asyncio.Semaphore(CONCURRENCY)
        results = await asyncio.gather(*(find_mismatch(running, cell, limit) for cell in cells()))
        assert [text for text in results if text] == []
        await check_web_operations(running)
        object_rows = [row for row in ROWS if row.missing is not None and "{pool}" not in row.path]
        hidden = [
            await differs(running, row, node)
            for row in object_rows
            for node in ("leader", "follower", "client")
            if "node" not in row.needs
        ]
        assert [text for text in hidden if text] == []
        for node in running.nodes:
            denied = [caller for caller in CALLERS if await refused_exec(running, node, caller)]
            assert denied == [
                caller for caller in CALLERS if not is_allowed(caller, "namespace:alloc-exec")
            ]
            for line in ("GET /v1/node/pools", "PUT /v1/system/gc", "GET /v1/agent/self"):
                assert await status_for(running.nodes[node], line, b"\xff\xfe") == 403
        durations = await asyncio.gather(
            *(
                seconds_until_closed(running, node, path)
                for path in FOLLOWED
                for node in running.nodes
            )
        )
        assert max(durations) < 3 * LOOK_AGAIN_S + 2


def test_every_route_has_a_row() -> None:
    routes = [*(route for module in _MODULES for route in module.ROUTES), *ui.ROUTES]
    router = Router(routes)
    covered = set()
    for row in ROWS:
        for method in row.methods.split():
            match = router.find(row.path)
            assert match is not None, row.path
            route = match.by_method.get(method) or match.by_method["*"]
            covered.add((method if "*" not in route.methods else "*", route.path))
    all_routes = {(method, route.path) for route in routes for method in route.methods.split()}
    assert {
        endpoint for endpoint in all_routes - covered if endpoint[1] not in UNTESTED_ROUTES
    } == set()


def test_every_view_of_a_job_has_a_row() -> None:
    paths = {row.path for row in ROWS}
    views = [f"/{name}" for name in job_routes._READS] + list(job_routes._WRITES)
    assert [view for view in views if not any(path.endswith(view) for path in paths)] == []


def test_every_web_operation_has_a_row() -> None:
    assert {(row.methods, row.path.split("/")[3]) for row in WEB_ROWS} == OPERATIONS.keys()
