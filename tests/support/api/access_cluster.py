"""A real cluster with a token for each kind of caller, and requests for the rows of access_table.py."""

import asyncio
import json
import socket
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any, NamedTuple

import aiohttp

from nomadpy.config.load import load_text
from nomadpy.daemon.process import Node
from tests.support.api.access_table import (
    ANY,
    OPEN,
    READ_CAPABILITIES,
    WRITE_CAPABILITIES,
    Row,
)

MISSING_ID = "12345678-1234-4234-8234-123456789012"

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
    | {"operator:keyring-read", "plugin:list", "kv:list", "kv:read", "variables:list"},
    "writer": {f"namespace:{capability}" for capability in (*WRITE_CAPABILITIES, "*")}
    | {
        f"{scope}:{level}"
        for scope in (*LEVELS, "node_pool", "variables")
        for level in ("read", "write")
    }
    | {
        "node_pool:delete",
        "variables:destroy",
        "variables:list",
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
CALLERS = ("nobody", "garbage", "expired", *POLICIES, "management")


class Cluster(NamedTuple):
    """nodes: API addresses by role. tokens: secrets by caller. names: existing objects for the placeholders."""

    nodes: dict[str, str]
    tokens: dict[str | frozenset[str], str]
    names: dict[str, str]
    session: aiohttp.ClientSession
    client: Node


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
async def cluster(directory: Path, client_config: str = "") -> AsyncIterator[Cluster]:
    """Two servers and an agent in this process, with a job and a variable in the namespace red."""
    ports, rpc = free_ports(3), free_ports(3)
    async with AsyncExitStack() as stack:
        session = await stack.enter_async_context(aiohttp.ClientSession())
        tasks = await stack.enter_async_context(asyncio.TaskGroup())
        for number in range(3):
            (directory / str(number)).mkdir()
            config = configuration(directory, number, ports, rpc)
            node = Node(load_text(config + client_config if number == 2 else config))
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
                    except aiohttp.ClientError, ValueError:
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
            yield Cluster(nodes, tokens, names, session, node)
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
    caller: str | frozenset[str]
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
