"""Files in and out of runs on a real agent, through plain HTTP, the SDK and the CLI."""

import base64
import json
import os
import random
import subprocess
import sys
from datetime import timedelta
from pathlib import Path
from urllib.parse import quote

import pytest
import requests

from nomadpy import sdk
from nomadpy.api_client.client import Client
from nomadpy.sdk.testing import dev_agent
from tests.support.run_jobs import digest_of, script_job
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

DATA = random.Random(1).randbytes(3_000_000)
COPY = 'cp -r "$IN"/. "$OUT"'


@pytest.fixture(scope="module")
def client():
    with dev_agent("acl { enabled = true }\nserver { run_files_limit_mb = 64 }") as client:
        for job in (
            script_job(),
            script_job("again", restarts=1),
            script_job("queue", max_running=1),
        ):
            client.request("PUT", "/v1/jobs", {"Job": job})
        yield client


@pytest.fixture(scope="module")
def store(client):
    """The node's directory of blobs."""
    run = client.call("work", payload='printf %s "$NOMAD_ALLOC_DIR"', inputs={"a": b"a"})
    return next(Path(client.read_stdout(run).decode()).parents[2].glob("**/images"))


def http(client, method, path, token=None, headers=(), **arguments):
    headers = {"X-Nomad-Token": client.settings.token if token is None else token, **dict(headers)}
    return requests.request(
        method, client.settings.address + path, headers=headers, timeout=60, **arguments
    )


def cli(client, directory, *words, script="", token=""):
    env = os.environ | {
        "NOMAD_ADDR": client.settings.address,
        "NOMAD_TOKEN": token or client.settings.token,
    }
    command = [sys.executable, "-m", "nomadpy", *words]
    return subprocess.run(
        command, cwd=directory, env=env, input=script, text=True, capture_output=True, timeout=90
    )


def token_for(client, name, rules):
    client.request(
        "PUT",
        f"/v1/acl/policy/{name}",
        {"Name": name, "Rules": f'namespace "default" {{\n{rules}\n}}'},
    )
    return client.request("PUT", "/v1/acl/token", {"Type": "client", "Policies": [name]})[
        "SecretID"
    ]


def test_one_request_returns_a_result_whose_files_outlive_garbage_collection(client):
    script = base64.b64encode(f"{COPY}; echo $NOMAD_META_width".encode())
    form = [("input", ("page.html", DATA)), ("width", (None, "640")), ("Payload", (None, script))]
    run = http(client, "POST", "/v1/job/work/runs?wait=1m", files=form).json()
    [instance] = run["Instances"]
    assert instance["Outputs"] == [
        {"Name": "page.html", "Size": len(DATA), "Digest": digest_of(DATA)}
    ]
    assert instance["Tasks"][0]["Stdout"] == "640\n"
    assert "Result" not in client.request("GET", f"/v1/allocation/{instance['AllocID']}")
    client.request("PUT", "/v1/system/gc")
    wait(lambda: not client.allocations(run["RunJobID"]))
    path = f"/v1/run/{run['ID']}/output?name=page.html"
    response = http(client, "GET", path)
    assert response.content == DATA
    assert response.headers["Content-Type"] == "application/octet-stream"
    assert response.headers["Content-Disposition"].startswith("attachment;")
    assert "sandbox" in response.headers["Content-Security-Policy"]
    assert http(client, "GET", f"{path}&offset=7").content == DATA[7:]
    assert client.result(run["RunJobID"]).text == "640\n"


def test_unusual_names_and_empty_files_come_back_unchanged(client, tmp_path):
    names = ["${NOMAD_ALLOC_ID}", 'a;b;"c" %41', "日本/語.txt", "-rf", "<b>", "x" * 255]
    inputs = {name: name.encode() for name in names} | {"empty": b"", "ends": b"\r\n--\r\n"}
    paths = client.download(client.call("work", payload=COPY, inputs=inputs), tmp_path)
    assert {str(path.relative_to(tmp_path)): path.read_bytes() for path in paths} == inputs


@pytest.mark.parametrize(
    ("field", "value", "message"),
    [
        ("input", ("../up", b"x"), "relative path"),
        ("input", ("/root", b"x"), "relative path"),
        ("input", ("first", b"x"), "conflicts"),
        ("input", ("first/below", b"x"), "conflicts"),
        ("video", ("a", b"x"), 'as "input"'),
        ("widht", (None, "1"), "widht"),
        ("width", (None, b"\xff"), "not UTF-8"),
        ("Count", (None, "many"), "must be a number"),
        ("Count", (None, "5"), "Count"),
    ],
)
def test_a_bad_form_leaves_no_run_and_no_file(client, store, field, value, message):
    runs = list(client.runs("work"))
    files = set(store.glob("*/*"))
    response = http(
        client, "POST", "/v1/job/work/runs", files=[("input", ("first", b"unique")), (field, value)]
    )
    assert response.status_code == 400
    assert message in response.text
    assert list(client.runs("work")) == runs
    wait(lambda: set(store.glob("*/*")) <= files)


def test_a_damaged_form_is_never_a_server_error_and_a_truncated_one_starts_nothing(client):
    part = b'--b\r\nContent-Disposition: form-data; name="input"; filename="a"\r\n\r\ndata\r\n'
    valid = part + b"--b--"
    invalid = part + b"--b\r\nContent-Disposition: form-data; name*=UTF-8''typo\r\n\r\n1\r\n--b--"
    rng = random.Random(2)
    bodies = [valid[:end] for end in range(len(valid))]
    for _ in range(100):
        at = rng.choice([*range(len(part) - 2), *range(len(part) + 5, len(invalid))])
        bodies.append(invalid[:at] + bytes([rng.choice(b'\0\xff\r\n";*=%')]) + invalid[at + 1 :])
    for body in bodies:
        headers = {"Content-Type": "multipart/form-data; boundary=b"}
        assert (
            http(client, "POST", "/v1/job/work/runs", headers=headers, data=body).status_code == 400
        ), body


def post_form(client, *parts):
    """Send a form whose parts are the parameters of a Content-Disposition header, and a value."""
    body = "".join(
        f"--b\r\nContent-Disposition: form-data; {parameters}\r\n\r\n{value}\r\n"
        for parameters, value in parts
    )
    headers = {"Content-Type": "multipart/form-data; boundary=b"}
    return http(client, "POST", "/v1/job/work/runs", headers=headers, data=f"{body}--b--".encode())


def test_a_file_name_from_dotnet_is_decoded(client):
    """https://github.com/dotnet/corefx/issues/22806"""
    names = "filename=\"=?utf-8?B?5paw5bu6LnR4dA==?=\"; filename*=utf-8''%E6%96%B0%E5%BB%BA.txt"
    run = post_form(client, (f"name=input; {names}", "data")).json()
    assert [file["Name"] for file in run["Inputs"]] == ["新建.txt"]


def test_a_form_can_declare_its_character_set(client):
    """https://github.com/aio-libs/aiohttp/pull/13640"""
    width = ('name="width"', "é")
    assert post_form(client, ('name="_charset_"', "UTF-8"), width).json()["Meta"] == {"width": "é"}
    response = post_form(client, ('name="_charset_"', "windows-1252"), width)
    assert (response.status_code, response.text) == (400, "the form must be encoded as UTF-8")


def test_a_form_is_parsed_only_for_a_caller_with_access_and_only_up_to_a_limit(client):
    empty = [("input", ("", b""))]
    path = "/v1/job/work/runs"
    assert http(client, "POST", path, files=empty * 256).status_code == 200
    assert "256 empty file fields" in http(client, "POST", path, files=empty * 257).text
    assert http(client, "POST", path, token="", files=empty * 257).status_code == 403


def test_a_full_queue_is_reported_before_the_upload_if_the_fields_come_first(client):
    job = script_job("full") | {"RunPolicy": {"MaxQueued": 1}}
    job["ParameterizedJob"] = {"MetaRequired": ["width"]}
    job["Constraints"] = [{"LTarget": "${node.class}", "RTarget": "none", "Operand": "="}]
    client.request("PUT", "/v1/jobs", {"Job": job})
    queued = client.start_run("full", meta={"width": "1"})
    # The last field would cause a 400 if the agent read that far.
    form = [("width", (None, "1")), ("input", ("a", b"a")), ("input", ("../b", b"b"))]
    assert http(client, "POST", "/v1/job/full/runs", files=form).status_code == 429
    client.cancel_run(queued)


def test_an_idempotency_key_covers_the_contents_of_the_inputs(client):
    options = {"payload": "true", "idempotency_key": "once"}
    first = client.call("work", inputs={"a": b"1"}, **options)
    assert client.call("work", inputs={"a": b"1"}, **options).id == first.id
    with pytest.raises(sdk.ValidationError, match="different request"):
        client.call("work", inputs={"a": b"2"}, **options)


def run_with_leftovers(client, script):
    """Run a script in the output directory, next to the output `a`, in a job that reschedules failures."""
    job = script_job("persistent")
    job["TaskGroups"][0]["ReschedulePolicy"] |= {"Attempts": 1, "Delay": 5 * 10**9}
    client.request("PUT", "/v1/jobs", {"Job": job})
    payload = f'printf %s "$OUT"; cd "$OUT"; echo kept >a; {script}'
    run = client.wait_run(client.start_run("persistent", payload=payload), check=False)
    assert not os.path.lexists(client.read_stdout(run))
    return run


@pytest.mark.parametrize(
    ("script", "reason", "kept"),
    [
        ('ln -s "$NOMAD_TASK_DIR/script" link', "'link': a link must lead to another output", 1),
        ('rm -r "$OUT"; ln -s "$NOMAD_TASK_DIR" "$OUT"', "was replaced", 0),
        ('touch "$(printf "\\377")"', "must be UTF-8", 1),
        ("seq -f x%g 1001 | xargs touch", "more than 1000 files", 1000),
        ("truncate -s 6G large", "5 GiB", 1),
        ("truncate -s 65M large; seq 9 >b; seq 99 >c", "server.run_files_limit_mb", 3),
    ],
)
def test_rejected_outputs_fail_a_run_once_and_the_others_are_kept(client, script, reason, kept):
    run = run_with_leftovers(client, script)
    [instance] = run.instances
    assert (run.state, instance.attempts, len(instance.outputs)) == ("failed", 1, kept)
    assert reason in run.reason
    assert reason in instance.output_problems[0]
    if kept:
        assert client.read_output(run, "a") == b"kept\n"


def test_a_task_that_fails_is_retried_whatever_it_leaves_behind(client):
    run = run_with_leftovers(client, "ln -s nothing link; exit 3")
    assert (run.exit_code, run.instances[0].attempts) == (3, 2)


def test_a_run_succeeds_with_a_warning_if_no_data_is_left_out(client, tmp_path):
    run = run_with_leftovers(client, 'ln -s "$OUT/a" latest; mkfifo pipe; ln -s . here')
    assert client.read_output(run, "latest") == b"kept\n"
    with pytest.warns(sdk.NomadWarning, match="left out 'here'"):
        client.wait_run(run)
    shown = cli(client, tmp_path, "runs", "status", run.id)
    assert "Reason: left out 'here'" in shown.stdout
    assert "left out 'pipe': a special file" in shown.stderr


@pytest.mark.parametrize("text", ["$${price} $$${a} ${a", "${NOMAD_ALLOC_ID} ${node.unique.name}"])
def test_a_parameter_reaches_the_task_as_it_was_sent(client, text):
    job = script_job("echo", Env={"COPY": "${NOMAD_META_width}"})
    client.request("PUT", "/v1/jobs", {"Job": job})
    script = 'printf "%s|%s" "$NOMAD_META_width" "$COPY"; exit 1'
    run = client.wait_run(
        client.start_run("echo", meta={"width": text}, payload=script), check=False
    )
    for attempt in (run, client.wait_run(client.retry_run(run), check=False)):
        assert attempt.meta == {"width": text}
        assert client.read_stdout(attempt).decode() == f"{text}|{text}"


def test_nomads_dispatch_route_still_interpolates_a_parameter(client):
    meta = {"width": "$${price} ${NOMAD_TASK_NAME}"}
    child = client.dispatch("work", meta=meta, payload='printf %s "$NOMAD_META_width"')
    assert client.result(child).text == "${price} task"


def test_the_instances_of_a_large_job_share_the_limit_on_output_files(client):
    job = script_job("wide", Resources={"CPU": 1, "MemoryMB": 10})
    # These count as instances, but no node can run them.
    nowhere = [{"LTarget": "${node.class}", "RTarget": "none", "Operand": "="}]
    job["TaskGroups"].append(job["TaskGroups"][0] | {"Name": "rest", "Count": 499})
    job["TaskGroups"][1]["Constraints"] = nowhere
    client.request("PUT", "/v1/jobs", {"Job": job | {"RunPolicy": None}})
    for count, status in ((100, "complete"), (101, "failed")):
        body = {"Payload": base64.b64encode(b'cd "$OUT"; seq %d | xargs touch' % count).decode()}
        run = client.request("POST", "/v1/job/wide/runs", body)
        path = f"/v1/job/{quote(run['RunJobID'], safe='')}/allocations"

        def ended(path=path):
            allocs = client.request("GET", path)
            return {alloc["ClientStatus"] for alloc in allocs} & {"complete", "failed"}

        assert wait(ended) == {status}
        client.request("POST", f"/v1/run/{run['ID']}/cancel")


def test_inputs_over_the_quota_are_rejected(client):
    with pytest.raises(sdk.DefiniteError, match="64 MiB"):
        client.call("work", inputs={"large": bytes(70 << 20)})


def test_a_download_does_not_follow_local_links_or_trust_the_record(client, tmp_path):
    run = client.call("work", payload=COPY, inputs={"a": b"new", "b/c": b"new"})
    out = tmp_path / "out"
    out.mkdir()
    (out / "a").symlink_to(tmp_path / "a")
    (out / "b").symlink_to(tmp_path)
    with pytest.raises(sdk.ValidationError, match="leads outside"):
        client.download(run, out)

    def with_output(**fields):
        outputs = (sdk.replace(run.instances[0].outputs[0], **fields),)
        return sdk.replace(run, instances=(sdk.replace(run.instances[0], outputs=outputs),))

    with pytest.raises(sdk.ValidationError, match="relative path"):
        client.download(with_output(name="../a"), out)
    with (
        sdk.Client(settings=client.settings, retry_for=timedelta(0)) as impatient,
        pytest.raises(sdk.NomadError, match="checksum"),
    ):
        impatient.download(with_output(digest=digest_of(b"old")), tmp_path)
    assert list(tmp_path.iterdir()) == [out]


def test_stdout_is_exact_or_says_that_it_was_cut(client):
    for data in (b"", b"\xff\r\n", "日本語".encode() * 20_000):
        run = client.call("work", payload='cat "$IN/a"; cat "$IN/a" >&2', inputs={"a": data})
        assert client.result(run.run_job_id) == sdk.Output(0, data, data)
        assert not run.instances[0].tasks[0].stdout_problem
    assert run.instances[0].tasks[0].stderr_tail == data.decode()[-341:]
    run = client.call("work", payload="head -c 17000000 /dev/zero; echo end")
    for read in (lambda: client.read_stdout(run), lambda: client.result(run.run_job_id)):
        with pytest.raises(sdk.RunFailedError, match="last 16 MiB"):
            read()
    with pytest.warns(sdk.NomadWarning, match="last 16 MiB"):
        assert client.read_stdout(run, check=False) == bytes((16 << 20) - 4) + b"end\n"


def test_a_restarted_task_leaves_nothing_of_its_first_attempt(client):
    script = f'if mkdir tried; then echo first | tee "$OUT/partial" "$IN/a"; exit 1; fi; {COPY}; echo second'
    run = client.call("again", payload=script, inputs={"a": b"original"})
    assert client.read_stdout(run) == b"second\n"
    assert [file.digest for file in run.instances[0].outputs] == [digest_of(b"original")]


def test_waiting_takes_one_request(client, monkeypatch):
    sent = []
    raw = Client.raw
    monkeypatch.setattr(Client, "raw", lambda *a, **k: sent.append(a[1]) or raw(*a, **k))
    client.call("work", payload="sleep 0.3")
    client.result(client.dispatch("work", payload="sleep 0.3"))
    assert sent == ["POST", "PUT", "GET"]


def test_map_keeps_the_order_and_cancels_the_rest_after_a_failure(client):
    items = ({"payload": f"sleep 0.{3 - n}; echo {n}"} for n in range(3))
    assert [int(client.read_stdout(run)) for run in client.map("work", items, max_pending=2)] == [
        0,
        1,
        2,
    ]
    with pytest.raises(sdk.RunFailedError):
        list(client.map("queue", [{"payload": "exit 1"}, *[{"payload": "exec sleep 600"}] * 2]))
    wait(lambda: [run.state for run in client.runs("queue")] == ["canceled", "canceled", "failed"])


def test_files_need_a_token_for_their_job(client):
    run = client.call("work", payload=COPY, inputs={"a": b"private"})
    other = token_for(client, "other", 'runs "queue" { policy = "write" }')
    reader = token_for(client, "reader", 'policy = "read"')
    for token, status in (("", 403), (reader, 403), (other, 404)):
        for route in ("output?name=a", "stdout"):
            assert http(client, "GET", f"/v1/run/{run.id}/{route}", token).status_code == status
        assert (
            http(
                client, "POST", "/v1/job/work/runs", token, files={"input": ("a", b"x")}
            ).status_code
            == 403
        )


def test_the_cli_passes_on_the_exit_code_and_retries_with_a_token_for_one_job(client, tmp_path):
    token = token_for(client, "caller", 'runs "work" { policy = "write" }')
    (tmp_path / "talk.mov").write_bytes(DATA)
    script = f"if [ $NOMAD_ALLOC_INDEX = 1 ] && mkdir {tmp_path}/tried; then echo broken >&2; exit 7; fi; {COPY}"
    failed = cli(
        client,
        tmp_path,
        *"job dispatch -wait -count 2 -input talk.mov work -".split(),
        script=script,
        token=token,
    )
    assert failed.returncode == 7, failed
    assert "broken" in failed.stdout
    [run] = json.loads(
        cli(client, tmp_path, *"runs list -json -per-page 1 work".split(), token=token).stdout
    )
    retried = cli(client, tmp_path, "runs", "retry", "-output", "out", run["ID"], token=token)
    assert retried.returncode == 0, retried
    assert [(tmp_path / f"out/{index}/talk.mov").read_bytes() for index in (0, 1)] == [DATA, DATA]


def test_the_cli_reports_a_timeout_and_cancels_and_deletes_runs(client, tmp_path):
    script = "echo started; exec sleep 600"
    assert (
        cli(
            client, tmp_path, *"job dispatch -wait -time-limit 1s work -".split(), script=script
        ).returncode
        == 124
    )
    run = client.start_run("work", payload=script)
    wait(lambda: list(client.logs(run.run_job_id)))
    assert "Run canceled" in cli(client, tmp_path, "runs", "cancel", run.id).stdout
    assert cli(client, tmp_path, "runs", "stdout", run.id).stdout == "started\n"
    assert cli(client, tmp_path, "runs", "delete", run.id).returncode == 0
    with pytest.raises(sdk.NotFoundError):
        client.get_run(run)


def test_the_agent_serves_its_openapi_document_without_a_token(client):
    expected = (Path(__file__).parents[2] / "docs/openapi.json").read_bytes()
    assert http(client, "GET", "/v1/openapi.json", "").content == expected
