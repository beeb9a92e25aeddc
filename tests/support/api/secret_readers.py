"""Collect everything that one reader can get from a cluster of planted_secrets.py."""

import asyncio
import contextlib
import gzip
import itertools
import re
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, quote

import msgspec

from nomadpy.models.calls import Read
from nomadpy.models.envelope import QueryOptions
from nomadpy.models.event import TOPICS
from nomadpy.rpc.method import AGENTS, Method
from nomadpy.rpc.methods import METHODS, catalog
from nomadpy.runtime.errors import NomadError
from tests.support.api.access_cluster import substitute
from tests.support.api.access_table import ROWS, WEB_ROWS, Row
from tests.support.api.planted_secrets import Site

Texts = dict[tuple[str, str], bytes]
"""By reader and place."""

_FLAGS = {"meta": "true", "diffs": "true", "all": "true", "resources": "true"}
"""These make replies larger."""
_LISTS = {
    "job": "/v1/jobs",
    "alloc": "/v1/allocations",
    "node": "/v1/nodes",
    "deployment": "/v1/deployments",
    "variable": "/v1/vars",
    "release": "/v1/releases",
}
_REAL_PATHS = {
    "/v1/release/none": "/v1/release/{release}",
    "/v1/release/none/evidence": "/v1/release/{release}/evidence",
    "/v1/run/none": "/v1/run/{job}",
    "/v1/service/none": "/v1/service/near",
    "/v1/volume/csi/none": "/v1/volume/csi/disk",
    "/v1/images/stack/none": "/v1/images/stack/shop",
    "/v1/acl/auth-method/none": "/v1/acl/auth-method/sso",
    "/ui/api/stack-compose/missing": "/ui/api/stack-compose/shop",
}
"""The objects that exist here, for the rows that name a missing one."""
_SKIPPED = ("/v1/agent/doctor", "/v1/cluster/hosts", "/v1/event/stream")
"""The first two inspect this machine. Events are read by topic."""


async def _names(site: Site) -> dict[str, list[str]]:
    names = {"pool": ["default"]}
    for name, path in _LISTS.items():
        rows = await site.json("admin", "GET", path)
        names[name] = [row.get("ID") or row["Path"] for row in rows]
    # This job has no secrets, and the evaluations of one job are all alike.
    names["job"].remove("web")
    rows = await site.json("admin", "GET", "/v1/evaluations")
    names["eval"] = list({row["JobID"]: row["ID"] for row in rows}.values())
    return names


def _requests(row: Row, names: dict[str, list[str]]) -> list[tuple[str, dict[str, str]]]:
    """Return a row's path and query for each existing object that it can name."""
    path = _REAL_PATHS.get(row.path, row.path)
    used = sorted(set(re.findall(r"\{(\w+)\}", path + row.query)))
    choices = (
        dict(zip(used, ids, strict=True)) for ids in itertools.product(*map(names.get, used))
    )
    return [
        (quote(substitute(path, choice)), _FLAGS | dict(parse_qsl(substitute(row.query, choice))))
        for choice in choices
    ]


async def api_texts(site: Site) -> Texts:
    """Return what each token gets from every route that reads, and from every event topic."""
    end = await site.put("/v1/job/web/versions/end/tag", {})
    results = await asyncio.gather(*(_replies(site, name, end["Index"]) for name in site.tokens))
    return {place: text for texts in results for place, text in texts.items()}


async def _replies(site: Site, reader: str, end_index: int) -> Texts:
    names, texts, limit = await _names(site), {}, asyncio.Semaphore(8)
    here = site.cluster.names["node"]
    local = await site.json("admin", "GET", f"/v1/node/{here}/allocations")
    # The other node has no agent to answer for it.
    on_client = names | {"node": [here], "alloc": [alloc["ID"] for alloc in local]}

    async def read(method: str, path: str, query: dict[str, str], body: Any = None) -> None:
        async with limit:
            response = await site.send(reader, method, path, body, **query)
        texts[reader, f"{method} {path} {query} {str(body)[:60]}"] = response.body.encode()

    # The UI's operations start a process that calls the same API, so one role is enough.
    rows = [*ROWS, *(WEB_ROWS if reader == "viewer" else ())]
    async with asyncio.TaskGroup() as tasks:
        for row in rows:
            if "GET" in row.methods.split() and row.path not in _SKIPPED:
                asks_client = re.search("^/v1/client/|/checks$|/logs$", row.path)
                for path, query in _requests(row, on_client if asks_client else names):
                    tasks.create_task(read("GET", path, query))
        tasks.create_task(read("GET", "/v1/job/far/submission", {"version": "1"}))
        tasks.create_task(read("PUT", "/v1/search/fuzzy", {}, {"Text": "hush", "Context": "all"}))
        for job_id in ("near", "far", "shop-db"):
            task = {"Name": "other", "Driver": "mock_driver"}
            job = {"ID": job_id, "TaskGroups": [{"Name": "g", "Tasks": [task]}]}
            for path in (f"/v1/job/{job_id}/plan", f"/v1/job/{job_id}/explain", "/v1/validate/job"):
                tasks.create_task(read("PUT", path, {}, {"Job": job, "Diff": True}))
        events = tasks.create_task(_events(site, reader, end_index))
    return texts | events.result() | await _catalog(site, reader)


async def _catalog(site: Site, reader: str) -> Texts:
    """Return the replies that Consul's API would relay, about the service "near" and about its node."""
    options, texts = QueryOptions(namespace="red", token=site.tokens[reader]), {}
    node = site.cluster.names["node"]
    for method, name in itertools.product(vars(catalog).values(), ("near", node, "any")):
        if isinstance(method, Method) and method.request is Read:
            request = Read(id=name, options=options, flags={"node": node})
            try:
                reply = bytes((await site.cluster.client.agent._caller.call(method, request)).body)
            except NomadError as error:
                reply = error.message.encode()
            texts[reader, f"{method} for {name}"] = reply
    return texts


async def _events(site: Site, reader: str, end_index: int) -> Texts:
    """end_index: that of a job's event. A reader who gets no such events reads for a few seconds instead."""
    url = f"{site.cluster.nodes['leader']}/v1/event/stream?namespace=red"
    session, headers = site.cluster.session, {"X-Nomad-Token": site.tokens[reader]}
    allowed = []
    for topic in TOPICS:
        async with session.get(f"{url}&topic={topic}", headers=headers) as response:
            allowed += [f"&topic={topic}"] if response.status == 200 else []
    text = b""
    async with session.get(url + "".join(allowed), headers=headers) as response:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(None if "&topic=Job" in allowed else 3):
                async for chunk in response.content.iter_any():
                    text += chunk
                    if b'{"Index":%d,' % end_index in text:
                        break
    return {(reader, "events"): text}


async def client_texts(site: Site) -> Texts:
    """Return the reply to each read that only agents can call, for every allocation, with the real client's credentials."""
    client, alloc_ids = site.cluster.client, (await _names(site))["alloc"]
    node_id, secret = client.agent.credentials()
    known = {
        "node_id": node_id,
        "secret_id": secret,
        "namespace": "red",
        "ids": alloc_ids,
        "reference": f"{site.registry}/app:1",
        "supports_middleware": True,
    }
    texts = {}
    for method, alloc_id in itertools.product(METHODS.values(), alloc_ids):
        if (
            isinstance(method, Method)
            and method.roles == AGENTS
            and method.where in ("read", "any")
        ):
            offered, fields = known | {"alloc_id": alloc_id}, msgspec.structs.fields(method.request)
            if any(field.required and field.name not in offered for field in fields):
                continue
            request = method.request(
                **{f.name: offered[f.name] for f in fields if f.name in offered}
            )
            try:
                reply = msgspec.msgpack.encode(await client.agent._caller.call(method, request))
            except NomadError as error:
                reply = error.message.encode()
            texts["client certificate", f"{method} for {alloc_id}"] = reply
    return texts


async def exported_texts(site: Site) -> Texts:
    """Return the files that an administrator hands to others, and what a viewer exports."""
    shared = site.directory / "shared"
    shared.mkdir()
    save = ("operator", "snapshot", "save")
    debug = (
        "-duration=9s",
        "-event-topic=*",
        "-event-index=1",
        f"-node-id={site.cluster.names['node']}",
    )
    await asyncio.gather(
        site.cli(*save, "-redact", str(shared / "redacted.snap")),
        site.cli("operator", "debug", *debug, f"-output={shared}"),
    )
    await site.cli(*save, str(shared / "encrypted.snap"))
    assert any(b"Env" in path.read_bytes() for path in shared.rglob("events.ndjson"))
    export = await site.cli("export", "compose", "shop-db", reader="viewer", check=False)
    assert b"read-job-secrets" in export
    return _files("shared files", shared)


def disk_texts(site: Site) -> Texts:
    """Return the agents' data directories. The audit logs count apart from the rest."""
    texts = _files("client disk", site.directory / "2") | _files(
        "server disk", site.directory / "0"
    )
    return {
        ("audit log" if "/audit/" in place else reader, place): text
        for (reader, place), text in texts.items()
    }


def _files(reader: str, directory: Path) -> Texts:
    texts = {}
    for path in directory.rglob("*"):
        # An agent can replace a file at any time.
        with contextlib.suppress(FileNotFoundError):
            if path.is_file():
                data = path.read_bytes()
                texts[reader, str(path)] = (
                    gzip.decompress(data) if data[:2] == b"\x1f\x8b" else data
                )
    assert texts
    return texts
