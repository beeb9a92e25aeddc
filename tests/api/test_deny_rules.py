"""A `deny` in each kind of rule, next to a policy that grants everything else, on every route of access_table.py."""

import asyncio
import base64
import contextlib
import json
from pathlib import Path
from typing import Any

import pytest

from nomadpy.acl.policy import NamespaceRules, Rules
from tests.support.api.access_cluster import (
    GRANTED,
    POLICIES,
    Cell,
    Cluster,
    cluster,
    free_ports,
    send_request,
    substitute,
)
from tests.support.api.access_table import ANY, OPEN, ROWS, Row

SECRET = "salary-of-ann"
NODES = ("leader", "client")
EVERYTHING_ELSE = (
    POLICIES["writer"].replace('namespace "red"', 'namespace "*"')
    + """
    namespace "*" {
      capabilities = ["host-volume-write"]
      service "*" { policy = "write" }
    }
    host_volume "*" { policy = "write" }"""
)
DENIALS = {
    **{
        kind: f'{kind} {{ policy = "deny" }}' for kind in "node agent operator quota plugin".split()
    },
    "node_pool": 'node_pool "default" { policy = "deny" }',
    "namespace": 'namespace "red" { policy = "deny" }',
    "variables": 'namespace "*" { variables { path "*" { capabilities = ["deny"] } } }',
    "kv": 'namespace "*" { kv { path "*" { capabilities = ["deny"] } } }',
    "runs": 'namespace "*" { runs "pay*" { policy = "deny" } }',
    "host_volume": 'host_volume "ledger" { policy = "deny" }',
    "service": 'namespace "*" { service "bank" { policy = "deny" } }',
}
INSIDE = {"namespace": ("variables", "kv")}
"""The other kinds of capability that a kind's `deny` takes away."""
STARTS_OR_READS_RUNS = (
    "/dispatch",
    "/dispatch/payload",
    "/periodic/force",
    "/runs",
    "/runs/cancel",
    "/runs/delete",
    "/jobs/logs",
)
SUMMARIES = ("/v1/jobs/graph", "/v1/network/check", "/v1/usage")
"""They show only the names, health, network rules and resource usage of jobs, as the manual states."""


class Trial:
    """Sends each request with and without a `deny`, and collects those on which it has no effect."""

    def __init__(self, running: Cluster) -> None:
        self.cluster = running
        self.ignored: list[str] = []

    async def call(self, method: str, path: str, body: Any = None, caller: str = "management"):
        separator = "&" if "?" in path else "?"
        url = f"{self.cluster.nodes['leader']}{path}{separator}namespace=red"
        token = self.cluster.tokens[caller]
        return await send_request(self.cluster.session, method, url, token, body)

    async def admin(self, method: str, path: str, body: Any = None) -> Any:
        response = await self.call(method, path, body)
        assert response.status == 200, (path, response)
        return json.loads(response.body or "null")

    async def until(self, path: str, condition: Any) -> Any:
        async with asyncio.timeout(60):
            while not (value := condition(await self.admin("GET", path))):
                await asyncio.sleep(0.1)
        return value

    async def create_tokens(self) -> None:
        for name, rules in {"control": EVERYTHING_ELSE, **DENIALS}.items():
            policy = name.replace("_", "-")
            await self.admin("PUT", f"/v1/acl/policy/{policy}", {"Name": policy, "Rules": rules})
            request = {"Type": "client", "Policies": sorted({"control", policy})}
            self.cluster.tokens[name] = (await self.admin("PUT", "/v1/acl/token", request))[
                "SecretID"
            ]

    async def expect_denied(self, kind: str, row: Row, status: int = 403, **names: str) -> None:
        target = self.cluster._replace(names=self.cluster.names | names)
        for method in row.methods.split():
            for node in NODES:
                response = await Cell(row, method, node, kind, True).send(target)
                if response.status != status:
                    path = substitute(row.path, names)
                    self.ignored.append(f"{kind}: {method} {path} on {node}: {response.status}")

    async def shown_to(self, caller: str, row: Row, **names: str) -> str:
        """Return the response, or for a stream, its events so far."""
        names = self.cluster.names | names
        if not row.endless:
            cell = Cell(row, row.methods.split()[0], "leader", caller, True)
            return (await cell.send(self.cluster._replace(names=names))).body
        query = substitute(row.query, names)
        url = f"{self.cluster.nodes['leader']}{row.path}?namespace=red&index=1&{query}"
        headers = {"X-Nomad-Token": self.cluster.tokens[caller]}
        text = b""
        async with self.cluster.session.get(url, headers=headers) as response:
            with contextlib.suppress(TimeoutError):
                while chunk := await asyncio.wait_for(response.content.readany(), 0.3):
                    text += chunk
        return text.decode()


def job(job_id: str, volume: str = "", **fields: Any) -> dict[str, Any]:
    config = {"run_for": "1h"}
    task = {"Name": "t", "Driver": "mock_driver", "Config": config}
    group = {"Name": "g", "Tasks": [{**task, "Resources": {"CPU": 20, "MemoryMB": 10}}]}
    if volume:
        group["Volumes"] = {"data": {"Type": "host", "Source": volume}}
    if fields.get("Type") != "batch":
        group["Count"] = 0
    return {"Job": {"ID": job_id, "TaskGroups": [group], **fields}}


def is_taken_away(row: Row, kind: str) -> bool:
    """Whether a row cannot be authorized without a kind of capability."""
    kinds = (kind, *INSIDE.get(kind, ()))
    remaining = {need for need in GRANTED["writer"] if need.partition(":")[0] not in kinds}
    return row.needs not in (OPEN, ANY, "management") and any(
        not remaining.intersection(part.split("|")) and part.startswith(kinds)
        for part in row.needs.split("&")
    )


async def check_capabilities(trial: Trial) -> None:
    for kind in DENIALS.keys() - {"runs", "host_volume", "service"}:
        rows = [row for row in ROWS if is_taken_away(row, kind)]
        assert rows, kind
        for row in rows:
            await trial.expect_denied(kind, row)


async def check_runs(trial: Trial) -> None:
    parameters = {"MetaOptional": ["who"], "Payload": "optional"}
    await trial.admin("PUT", "/v1/jobs", job("payroll", Type="batch", ParameterizedJob=parameters))
    payload = base64.b64encode(SECRET.encode()).decode()
    request = {"Meta": {"who": SECRET}, "Payload": payload}
    run = await trial.admin("PUT", "/v1/job/payroll/runs", request)
    once = job("payment", Type="batch", Meta={"who": SECRET})
    await trial.admin("PUT", "/v1/jobs", once)
    hidden = [SECRET, payload]
    for job_id in (run["RunJobID"], "payment"):
        alloc = await trial.until(
            f"/v1/job/{job_id}/allocations",
            lambda rows: rows and rows[0]["ClientStatus"] == "running" and rows[0],
        )
        names = {"job": job_id, "alloc": alloc["ID"], "eval": alloc["EvalID"]}
        hidden += [alloc["ID"], alloc["EvalID"]]
        for row in ROWS:
            names_run = any(f"{{{name}}}" in row.path + row.query for name in names)
            if names_run and row.needs != OPEN and row.path not in SUMMARIES:
                await trial.expect_denied("runs", row, **names)
        await trial.expect_denied(
            "runs", Row("GET", f"/v1/faults/addresses/{job_id.replace('/', '%2F')}", "")
        )
        for path in ("/v1/faults/check", "/v1/faults"):
            kill = {"Fault": "kill", "Job": job_id}
            await trial.expect_denied("runs", Row("PUT", path, "", body=kill))
    await check_lists(trial, hidden)
    for row in ROWS:
        if row.path.endswith(STARTS_OR_READS_RUNS):
            await trial.expect_denied("runs", row, job="payroll")
        elif row.path.startswith("/v1/run/none"):
            # A run that the caller cannot read is reported as missing.
            by_id = row._replace(path=row.path.replace("none", run["ID"]))
            await trial.expect_denied("runs", by_id, 404)
    for job_id in ("payment", "payout", "payroll/dispatch-1-forged"):
        body = job(job_id, Type="batch")
        await trial.expect_denied("runs", Row("PUT", "/v1/jobs", "", body=body))
    # The rule covers only runs: not their job's definition, nor a service job that has a matching name.
    assert (await trial.call("GET", "/v1/job/payroll", caller="runs")).status == 200
    assert (await trial.call("PUT", "/v1/jobs", job("paywall"), "runs")).status == 200
    assert (await trial.call("GET", "/v1/job/paywall", caller="runs")).status == 200


async def check_lists(trial: Trial, hidden: list[str]) -> None:
    """No list or stream may contain what belongs to a denied run."""
    rows = [
        row
        for row in ROWS
        if "GET" in row.methods and row.allowed == 200 and row.path not in SUMMARIES
    ]
    rows = [row for row in rows if "namespace:" in row.needs or "{node}" in row.path]
    rows += [
        Row("GET", "/v1/jobs", "", query="meta=true"),
        Row("GET", "/v1/jobs/statuses", "", query="include_children=true"),
        Row("GET", "/v1/event/stream", "", query="topic=Allocation&topic=Evaluation", endless=True),
        Row("PUT", "/v1/search", "", body={"Prefix": "", "Context": "all"}),
        Row("PUT", "/v1/search/fuzzy", "", body={"Text": "pay", "Context": "all"}),
    ]
    revealing = 0
    for row in rows:
        # The control goes first, so that any cache of responses holds the denied rows.
        shown = await trial.shown_to("control", row)
        if any(text in shown for text in hidden):
            revealing += 1
            shown = await trial.shown_to("runs", row)
            if any(text in shown for text in hidden):
                trial.ignored.append(f"runs: {row.path}?{row.query} shows a denied run")
    assert revealing >= 8


async def check_host_volume(trial: Trial) -> None:
    capability = {"AccessMode": "single-node-writer", "AttachmentMode": "file-system"}
    volume = {"Name": "ledger", "PluginID": "mkdir", "RequestedCapabilities": [capability]}
    created = await trial.admin("PUT", "/v1/volume/host/create", {"Volume": volume})
    await trial.admin("PUT", "/v1/jobs", job("books", "ledger"))
    await trial.admin("PUT", "/v1/jobs", job("books"))
    rows = [
        Row("PUT", "/v1/jobs", "", body=job("copy", "ledger")),
        Row("PUT", "/v1/job/books/revert", "", body={"JobID": "books", "JobVersion": 0}),
        Row("DELETE", "/v1/volume/host/none/backups", "", query="name=ledger"),
    ]
    rows += [
        row._replace(path=row.path.replace("none", created["Volume"]["ID"]))
        for row in ROWS
        if row.path.startswith("/v1/volume/host/none") and row.methods != "GET"
    ]
    for row in rows:
        await trial.expect_denied("host_volume", row)


async def check_service(trial: Trial, consul_port: int) -> None:
    service = {"ID": "bank", "Service": "bank", "Port": 443}
    entry = {"Node": "outside", "Address": "192.0.2.1", "Service": service}

    async def write(operation: str, body: Any, caller: str) -> int:
        url = f"http://127.0.0.1:{consul_port}/v1/catalog/{operation}?ns=red"
        headers = {"X-Consul-Token": trial.cluster.tokens[caller]}
        async with trial.cluster.session.put(url, json=body, headers=headers) as response:
            return response.status

    assert await write("register", entry, "control") == 200
    (registration,) = await trial.admin("GET", "/v1/service/bank")
    for operation, body in (
        ("register", entry),
        ("register", {**entry, "Service": {**service, "Service": "other"}}),
        ("deregister", {"Node": "outside", "ServiceID": "bank"}),
        ("deregister", {"Node": "outside"}),
    ):
        if (status := await write(operation, body, "service")) != 403:
            trial.ignored.append(f"service: {operation} {body}: {status}")
    await trial.expect_denied(
        "service", Row("DELETE", f"/v1/service/bank/{registration['ID']}", "")
    )


@pytest.mark.slow
@pytest.mark.real_time
async def test_deny_holds_on_every_route(tmp_path: Path) -> None:
    http_port, dns_port = free_ports(2)
    consul = f"consul {{\n builtin = true\n http_port = {http_port}\n dns_port = {dns_port}\n}}"
    async with cluster(tmp_path, consul) as running:
        trial = Trial(running)
        await trial.create_tokens()
        try:
            await check_runs(trial)
            await check_host_volume(trial)
            await check_service(trial, http_port)
            await check_capabilities(trial)
        finally:
            for stub in await trial.admin("GET", "/v1/jobs"):
                await trial.admin("DELETE", f"/v1/job/{stub['ID']}")
            await trial.until(
                "/v1/allocations",
                lambda rows: all(row["ClientStatus"] != "running" for row in rows),
            )
        assert not trial.ignored, "\n".join(trial.ignored)


def test_every_kind_of_rule_has_a_denial() -> None:
    blocks = {*Rules.__struct_fields__, *NamespaceRules.__struct_fields__}
    blocks -= {"name", "policy", "capabilities", "raw", "extra_keys_hcl"}
    # Its routes require a management token, so the block grants nothing that could be denied.
    blocks.remove("sentinel")
    assert {name.removesuffix("s") for name in blocks} == {
        kind.removesuffix("s") for kind in DENIALS
    }
