"""Each secret that a user supplies reaches only the readers that MAY_READ names.

A marked secret is planted in every way in which a user can supply one. Each reader then collects all that it can: every
route in the access table, events, logs, exported files, the calls that a client's certificate allows, and data directories.
"""

import asyncio
import base64

import pytest

from nomadpy.server.kernel.reads.job_secrets import SecretsView
from tests.support.api import secret_readers as readers
from tests.support.api.access_cluster import send_request
from tests.support.api.planted_secrets import planted_cluster
from tests.support.s3_servers import s3_server

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

SUBMITTERS = {"admin", "deployer", "auditor"}
MAY_READ = {
    # The values in a job, whether from a job file, a Compose file, a flag or a dispatch.
    "job": SUBMITTERS | {"server disk"},
    "local job": SUBMITTERS | {"server disk", "client certificate", "client disk"},
    # The ingress needs these, on any node that serves it.
    "route": SUBMITTERS | {"server disk", "client certificate", "client disk"},
    "site key": {"client certificate", "client disk"},
    "variable": {"admin", "deployer"},
    "task's variable": {"admin", "deployer", "task"},
    "key": {"admin", "task"},
    # A node pulls images for the namespaces of its tasks.
    "registry login": {"admin", "deployer", "client certificate"},
    "backup key": {"admin"},
    "login method": {"server disk"},
    "write-only": set(),
}
"""The readers of each kind of secret. The auditor is a viewer with read-job-secrets."""


@pytest.fixture
def s3():
    with s3_server() as server:
        yield server


def leaks_and_finds(site, texts):
    """Return the secrets that are where they must not be, and the kinds of those that each reader has found."""
    leaks, finds = [], set()
    for (reader, place), text in texts.items():
        for mark, (kind, way) in site.marks.items():
            if mark.encode() in text or base64.b64encode(mark.encode()) in text:
                finds.add((reader, way))
                if reader not in MAY_READ[kind]:
                    leaks.append(f"{reader} reads {way} ({kind}) in {place}")
    return leaks, finds


async def test_each_secret_reaches_only_its_readers(tmp_path, s3, monkeypatch, caplog):
    caplog.set_level("DEBUG", logger="nomadpy")
    async with planted_cluster(tmp_path, s3) as site:
        replies, files = await asyncio.gather(readers.api_texts(site), readers.exported_texts(site))
        texts = replies | files | await readers.client_texts(site) | readers.disk_texts(site)
        texts["agent logs", "a record"] = repr(list(map(vars, caplog.records))).encode()
        leaks, finds = leaks_and_finds(site, texts)
        assert not leaks, "\n".join(leaks)

        # Otherwise, a secret that was never stored would pass.
        readable = {way for kind, way in site.marks.values() if "admin" in MAY_READ[kind]}
        assert {way for reader, way in finds if reader == "admin"} >= readable
        in_jobs = {way for kind, way in site.marks.values() if kind.endswith("job")}
        assert {way for reader, way in finds if reader == "auditor"} >= in_jobs
        assert ("task", "the task's own variable") in finds
        assert ("client certificate", "a running task's env") in finds

        # Traefik reads these with a token that has read-job-secrets.
        for source in ("/v1/services", "/v1/service/near", "Catalog.", "events"):
            replies = {key: text for key, text in texts.items() if source in key[1]}
            assert ("auditor", "a login in a service tag") in leaks_and_finds(site, replies)[1], (
                source
            )

        assert {"audit log", "shared files"} <= {reader for reader, _ in texts}
        assert caplog.records

        await check_filters_see_no_secrets(site)
        await check_redacted_copies_are_rejected(site)

        monkeypatch.setattr(SecretsView, "hides", lambda *_: False)
        url = f"{site.cluster.nodes['leader']}/v1/job/far/versions?namespace=red"
        response = await send_request(site.cluster.session, "GET", url, site.tokens["viewer"])
        assert leaks_and_finds(site, {("viewer", url): response.body.encode()})[0]


async def check_filters_see_no_secrets(site):
    """A filter's matches would reveal a value without showing it."""
    in_job = 'any TaskGroups as g { any g.Tasks as t { t.Env.PASSWORD matches "^hush" } }'
    for path, expression in (
        ("/v1/jobs", in_job),
        ("/v1/jobs/statuses", in_job),
        ("/v1/node/pool/default/jobs", in_job),
        ("/v1/allocations", in_job.replace("TaskGroups", "Job.TaskGroups")),
    ):
        assert await site.json("auditor", "GET", path, filter=expression)
        assert not await site.json("viewer", "GET", path, filter=expression)
    in_tag = 'any Tags as tag { tag matches "hush" }'
    for path in ("/v1/services", "/v1/service/near"):
        assert await site.json("auditor", "GET", path, filter=in_tag)
        assert not await site.json("viewer", "GET", path, filter=in_tag)


async def check_redacted_copies_are_rejected(site):
    job, source = "/v1/job/far", "/v1/job/far/submission"
    real = await site.json("deployer", "GET", job)
    for body in (
        {"Job": await site.json("viewer", "GET", job)},
        {"Job": real, "Submission": await site.json("viewer", "GET", source, version="0")},
    ):
        response = await site.send("deployer", "PUT", job, body)
        assert response.status == 400
        assert "read-job-secrets" in response.body
    assert (await site.json("deployer", "GET", job))["Version"] == real["Version"]
    history = await site.json("viewer", "GET", f"{job}/versions", diffs="true")
    [task] = history["Diffs"][0]["TaskGroups"][0]["Tasks"]
    changes = {field["Name"]: (field["Old"], field["New"]) for field in task["Fields"]}
    assert changes["Env[PASSWORD]"] == ("<redacted>", "<redacted>")
    assert "Env[UNCHANGED]" not in changes
