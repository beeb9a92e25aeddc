"""Every route with every kind of token, on a leader, a follower and a client (see access_table.py)."""

import asyncio
import contextlib
import json
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from aiohttp import WSCloseCode

from nomadpy.api import ui
from nomadpy.api.app import _MODULES
from nomadpy.api.routes import jobs as job_routes
from nomadpy.api.routing import Router
from nomadpy.models.jobs.stack_meta import STACK_KEY
from nomadpy.models.stacks.history import add_release, record_items
from nomadpy.models.stacks.variables import record_path
from nomadpy.rpc.acl_guard import LOOK_AGAIN_S
from nomadpy.stacks.record import Record
from nomadpy.ui_worker.operations import OPERATIONS
from tests.support.api.access_cluster import (
    CALLERS,
    MISSING_ID,
    Cell,
    Cluster,
    cluster,
    is_allowed,
    send_request,
    substitute,
)
from tests.support.api.access_table import (
    ROWS,
    UNTESTED_ROUTES,
    WEB_ROWS,
    Row,
)

CONCURRENCY = 16
FOLLOWED = (
    "/v1/client/fs/logs/{alloc}?task=t&type=stdout&follow=true&namespace=red",
    "/v1/agent/monitor",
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
    denial = "" if cell.method == "HEAD" else "Permission denied"
    if response.status == expected and (expected != 403 or response.body == denial):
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
