"""Runs as an HTTP service on a real agent: progress, pipelines, ranges, plain forms and bulk cancellation."""

import base64
import json
import random
import subprocess
from datetime import timedelta

import pytest

from nomadpy import sdk
from nomadpy.sdk.testing import dev_agent
from tests.sdk.test_run_files import COPY, cli, http, token_for
from tests.support.run_jobs import digest_of, script_job
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

DATA = random.Random(1).randbytes(3_000_000)
LIST = 'cd "$IN"; find . -type f | sort | xargs grep -H .'


@pytest.fixture(scope="module")
def client():
    with dev_agent("acl { enabled = true }") as client:
        moved = script_job("moved")
        moved["TaskGroups"][0]["ReschedulePolicy"] |= {
            "Attempts": 1,
            "Interval": 3600 * 10**9,
            "Delay": 5 * 10**9,
            "DelayFunction": "constant",
        }
        for job in (
            script_job(),
            script_job("next"),
            script_job("again", restarts=1),
            script_job("queue", max_running=1),
            moved,
        ):
            client.request("PUT", "/v1/jobs", {"Job": job})
        yield client


def until_exists(path):
    return f"until [ -e {path} ]; do sleep 0.05; done"


def encoded(script):
    return base64.b64encode(script.encode()).decode()


def test_a_job_token_follows_stdout_while_the_result_stays_a_conflict(client, tmp_path):
    token = token_for(client, "caller", 'runs "work" { policy = "write" }')
    script = f'echo 40 percent; {until_exists(tmp_path / "go")}; cat "$IN/a"'
    run = client.start_run("work", payload=script, inputs={"a": DATA})
    path = f"/v1/run/{run.id}"
    stream = http(client, "GET", f"{path}/logs?follow=true", token, stream=True)
    chunks = stream.iter_content(None)
    followed = client.follow_stdout(run)
    assert next(chunks) == next(followed) == b"40 percent\n"
    assert http(client, "GET", f"{path}/logs", token).text == "40 percent\n"
    assert http(client, "GET", f"{path}/stdout", token).status_code == 409
    other = token_for(client, "other", 'runs "queue" { policy = "write" }')
    reader = token_for(client, "reader", 'policy = "read"')
    for route in ("logs", "logs/next"):
        statuses = [
            http(client, "GET", f"{path}/{route}", t).status_code for t in ("", reader, other)
        ]
        assert statuses == [403, 403, 404]
    (tmp_path / "go").touch()
    assert b"".join(chunks) == b"".join(followed) == DATA
    assert http(client, "GET", f"{path}/logs", token).content == b"40 percent\n" + DATA


@pytest.mark.parametrize("job", ["again", "moved"])
def test_following_continues_with_the_next_attempt(client, tmp_path, job):
    first = f"echo first; {until_exists(tmp_path / 'go')}; echo crashed; exit 1"
    run = client.start_run(job, payload=f"if mkdir {tmp_path}/tried; then {first}; fi; echo second")
    followed = client.follow_stdout(run)
    assert next(followed) == b"first\n"
    (tmp_path / "go").touch()
    client.wait_run(run)
    assert b"".join(followed) == b"crashed\nsecond\n"
    assert client.read_stdout(run) == b"second\n"


def test_a_cursor_cannot_select_the_log_of_another_run(client):
    private = client.call("next", payload="echo private")
    run = client.start_run("work", payload="echo mine; exec sleep 600")
    next(client.follow_stdout(run))
    path = f"/v1/run/{run.id}/logs/next"
    for _ in ("running", "finished"):
        piece = http(client, "GET", f"{path}?cursor={private.instances[0].alloc_id}.0.0").json()
        assert (piece["Data"], bool(piece["Problem"])) == ("", True)
        client.wait_run(client.cancel_run(run), check=False)
    assert http(client, "GET", f"{path}?cursor=../0").status_code == 400


def test_a_cursor_cannot_select_the_log_of_a_later_job_with_the_same_id(client):
    def register(kind, script):
        task = {"Name": "t", "Driver": "raw_exec"}
        task["Config"] = {"command": "/bin/sh", "args": ["-c", script]}
        job = {"ID": "reused", "Type": kind, "TaskGroups": [{"Name": "g", "Tasks": [task]}]}
        client.request("PUT", "/v1/jobs", {"Job": job})

    def running_services():
        allocs = client.request("GET", "/v1/job/reused/allocations")
        return [
            alloc["ID"]
            for alloc in allocs
            if (alloc["JobType"], alloc["ClientStatus"]) == ("service", "running")
        ]

    register("batch", "echo mine")
    run = client.wait_run("reused")
    client.request("DELETE", "/v1/job/reused?purge=true")
    register("service", "echo private; exec sleep 600")
    wait(running_services)
    [alloc_id] = running_services()
    logs = f"/v1/client/fs/logs/{alloc_id}?task=t&type=stdout&plain=true"
    wait(lambda: http(client, "GET", logs).text == "private\n")
    piece = http(client, "GET", f"/v1/run/{run.id}/logs/next?cursor={alloc_id}.0.0").json()
    assert (piece["Data"], bool(piece["Problem"])) == ("", True)
    client.request("DELETE", "/v1/job/reused?purge=true")


def test_a_job_token_cancels_finds_and_deletes_only_its_own_runs(client):
    token = token_for(client, "own", 'runs "next" { policy = "write" }')
    own = client.call("next", payload="true", idempotency_key="shared")
    foreign = client.call("work", payload="true", idempotency_key="shared")
    found = http(client, "GET", "/v1/job/next/runs?key=shared", token).json()
    assert [run["ID"] for run in found] == [own.id]
    for method, path, status in (
        ("GET", "/v1/job/work/runs?key=shared", 403),
        ("POST", "/v1/job/work/runs/cancel", 403),
        ("POST", "/v1/job/next/runs/cancel?namespace=other", 403),
        ("DELETE", f"/v1/run/{foreign.id}", 404),
        ("POST", "/v1/job/next/runs/cancel", 200),
        ("DELETE", f"/v1/run/{own.id}", 200),
    ):
        assert http(client, method, path, token).status_code == status, path
    assert client.find_run("next", "shared") is None
    assert client.find_run("work", "shared").id == foreign.id


def test_a_stream_breaks_when_its_token_loses_access(client, tmp_path):
    token = token_for(client, "brief", 'runs "work" { policy = "read" }')
    run = client.start_run("work", payload=f"echo a; {until_exists(tmp_path / 'go')}; echo private")
    chunks = http(client, "GET", f"/v1/run/{run.id}/logs?follow", token, stream=True).iter_content(
        None
    )
    assert next(chunks) == b"a\n"
    token_for(client, "brief", 'runs "queue" { policy = "read" }')
    (tmp_path / "go").touch()
    with pytest.raises(OSError, match=r"prematurely|broken"):
        next(chunks)


def test_the_cli_follows_one_of_several_instances(client, tmp_path):
    run = client.start_run("work", payload="echo $NOMAD_ALLOC_INDEX; sleep 1; echo end", count=2)
    assert http(client, "GET", f"/v1/run/{run.id}/logs").status_code == 400
    assert http(client, "GET", f"/v1/run/{run.id}/logs?index=2").status_code == 404
    followed = cli(client, tmp_path, "runs", "stdout", "-follow", "-index", "1", run.id)
    assert (followed.returncode, followed.stdout) == (0, "1\nend\n")


def test_outputs_become_inputs_through_json_forms_the_cli_and_the_sdk(client, tmp_path):
    source = client.call("work", payload=COPY, inputs={"a": b"1", "d/b": b"2", "d0": b"3"})
    path = "/v1/job/next/runs?wait=1m"

    def listed(response):
        return client.read_stdout(response.json()["ID"]).decode().split()

    body = {"Payload": encoded(LIST), "InputsFrom": [{"Run": source.id}]}
    assert listed(http(client, "POST", path, json=body)) == ["./a:1", "./d/b:2", "./d0:3"]
    form = [("Payload", encoded(LIST)), ("InputsFrom", f"{source.id}:d")]
    form.append(("InputsFrom", f"x={source.id}:a"))
    assert listed(http(client, "POST", path, data=form)) == ["./d/b:2", "./x:1"]
    upload = http(client, "POST", path, data=form, files={"input": ("u", b"4")})
    assert listed(upload) == ["./d/b:2", "./u:4", "./x:1"]
    words = f"job dispatch -wait -input-from e={source.id}:d next -".split()
    assert "./e/b:2" in cli(client, tmp_path, *words, script=LIST).stdout
    parts = client.call("work", payload='echo $NOMAD_ALLOC_INDEX > "$OUT/part"', count=2)
    sources = [parts, sdk.RunOutput(source.id, "d/b", "b")]
    run = client.call("next", payload=LIST, inputs_from=sources, inputs={"u": b"4"})
    assert client.read_stdout(run).split() == [b"./0/part:0", b"./1/part:1", b"./b:2", b"./u:4"]


def test_outputs_are_passed_only_by_their_readers_and_within_their_namespace(client):
    source = client.call("work", payload=COPY, inputs={"a": b"private"})
    body = {"Payload": encoded("true"), "InputsFrom": [{"Run": source.id}]}
    path = "/v1/job/next/runs"
    start = 'runs "next" { policy = "write" }'
    for name, rules, status in (
        ("only-next", start, 404),
        ("no-files", 'capabilities = ["dispatch-job", "read-job", "read-logs"]', 403),
        ("both", f'{start}\nruns "work" {{ policy = "read" }}', 200),
    ):
        token = token_for(client, name, rules)
        assert http(client, "POST", path, token, json=body).status_code == status, name
    client.request("PUT", "/v1/namespace/other", {"Name": "other"})
    client.request("PUT", "/v1/jobs", {"Job": script_job("next") | {"Namespace": "other"}})
    response = http(client, "POST", f"{path}?namespace=other", json=body)
    assert (response.status_code, "only within a namespace" in response.text) == (400, True)


def test_a_bad_reference_starts_no_run(client):
    good = client.call("work", payload=COPY, inputs={"a": b"1"}).id
    failed = client.call("work", payload='echo 1 > "$OUT/a"; exit 1', check=False).id
    running = client.start_run("work", payload="exec sleep 600").id
    before = list(client.runs("next"))
    for sources, status, message in (
        ([{"Run": good, "Output": "b"}], 404, "no output 'b'"),
        ([{"Run": good, "Output": "a", "Name": "../a"}], 400, "relative path"),
        ([{"Run": good}, {"Run": good}], 400, "conflicts"),
        ([{"Run": good}, {"Run": good, "Name": "a"}], 400, "conflicts"),
        ([{"Run": good, "Name": str(n)} for n in range(1001)], 413, "1000 files"),
        ([{"Run": good, "Digest": "x"}], 400, "unknown field"),
        ([{"Run": ""}], 400, "ID of a run"),
        (good, 400, "must be a list"),
        ([{"Run": failed}], 409, "name each file"),
        ([{"Run": running}], 409, "wait for it"),
    ):
        response = http(client, "POST", "/v1/job/next/runs", json={"InputsFrom": sources})
        assert (response.status_code, message in response.text) == (status, True), response.text
    assert [run.id for run in client.runs("next")] == [run.id for run in before]
    client.cancel_run(running)
    client.call("next", payload='cat "$IN/a"', inputs_from=[sdk.RunOutput(failed, "a")])


def test_downloads_have_ranges_and_validators(client, tmp_path):
    run = client.call("work", payload=f"{COPY}; echo 0123456789", inputs={"a": DATA})
    for route, data in (("output?name=a", DATA), ("stdout", b"0123456789\n")):
        path = f"/v1/run/{run.id}/{route}"
        etag = f'"{digest_of(data)}"'
        head = http(client, "HEAD", path).headers
        assert (head["Content-Length"], head["ETag"]) == (str(len(data)), etag)
        assert head["Accept-Ranges"] == "bytes"
        last = len(data) - 3
        part = http(client, "GET", path, headers={"Range": f"bytes=2-{last}", "If-Range": etag})
        assert (part.status_code, part.content) == (206, data[2:-2])
        assert part.headers["Content-Range"] == f"bytes 2-{last}/{len(data)}"
        stale = http(client, "GET", path, headers={"Range": "bytes=2-", "If-Range": '"old"'})
        assert (stale.status_code, stale.content) == (200, data)
        outside = http(client, "GET", path, headers={"Range": f"bytes={len(data)}-"})
        assert (outside.status_code, outside.headers["Content-Range"]) == (
            416,
            f"bytes */{len(data)}",
        )
        same = http(client, "GET", path, headers={"If-None-Match": etag})
        assert (same.status_code, same.content, same.headers["ETag"]) == (304, b"", etag)
        assert http(client, "GET", path, "", {"If-None-Match": etag}).status_code == 403


def test_curl_sends_both_json_and_plain_forms_with_its_default_content_type(client):
    def post(*options):
        url = f"{client.settings.address}/v1/job/work/runs"
        token = f"X-Nomad-Token: {client.settings.token}"
        return subprocess.check_output(
            ["curl", "-s", "--noproxy", "*", "-H", token, *options, url], text=True
        )

    for options in (
        ("-d", '{"Meta": {"width": "é=1&b +"}}'),
        ("-d", ' {"Meta": {"width": "é=1&b +"}}'),
        ("--data-urlencode", "width=é=1&b +", "-d", "TimeLimit=90s&Count=&_charset_=UTF-8"),
    ):
        assert json.loads(post(*options))["Meta"] == {"width": "é=1&b +"}
    for body, message in (
        ('{"Meta": {"width": "a=1"}', "JSON object"),
        ("width=1&width=2", "appears twice"),
        ("width=%ff", "UTF-8"),
        ("Count=many", "must be a number"),
        ("&".join(f"{n}=1" for n in range(257)), "256 text fields"),
    ):
        assert message in post("-d", body)


def test_a_run_is_found_by_its_key(client, tmp_path):
    run = client.call("work", payload="true", idempotency_key="a b&c")
    client.call("work", payload="true")
    assert client.find_run("work", "a b&c").id == run.id
    padded = client.call("work", payload="true", idempotency_key=" padded ")
    assert client.find_run("work", " padded ").id == padded.id
    assert client.find_run("work", "unused") is None
    assert client.find_run("next", "a b&c") is None
    listed = cli(client, tmp_path, "runs", "list", "-json", "-key", "a b&c", "work")
    assert [row["ID"] for row in json.loads(listed.stdout)] == [run.id]
    assert http(client, "GET", "/v1/job/work/runs?key=").status_code == 400


def test_queued_runs_miss_their_deadline_or_are_canceled_together(client, tmp_path):
    blocker = client.start_run("queue", payload="exec sleep 600")
    wait(lambda: client.get_run(blocker).state == "running")
    late = [
        client.start_run("queue", start_within=timedelta(seconds=1), inputs={"a": b"a"}).id,
        http(client, "POST", "/v1/job/queue/runs", json={"StartWithin": "1s"}).json()["ID"],
    ]
    assert cli(client, tmp_path, *"job dispatch -wait -start-within 1s queue".split()).returncode
    assert all(client.wait_run(run, check=False).start_time == 0 for run in late)
    queued = [client.start_run("queue", payload="true") for _ in range(2)]
    assert http(client, "POST", "/v1/job/queue/runs/cancel?state=").status_code == 400
    canceled = cli(client, tmp_path, *"runs cancel -all -state queued queue".split())
    assert canceled.stdout == "Canceled 2 runs\n"
    assert list(client.follow_stdout(queued[0])) == []
    assert client.get_run(blocker).state == "running"
    assert client.cancel_runs("queue") == 1
    assert client.wait_run(blocker, check=False).state == "canceled"
