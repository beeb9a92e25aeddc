"""The JSON routes for runs on real agents, with a token for one job."""

import concurrent.futures
import json
import subprocess

import pytest

from tests.support.real_cluster import group, job, real_cluster, shell
from tests.support.waiting import wait
from tests.support.webhook_receiver import receiving

pytestmark = [pytest.mark.real_time, pytest.mark.slow]


@pytest.fixture(scope="module")
def cluster():
    with real_cluster(acl=True, servers=3, clients=1) as running:
        yield running


def caller_of(cluster, name, script, **policy):
    """Register a job, and return a function that sends a request through the client with its token."""
    spec = job(name, group(shell(script)), kind="batch", ParameterizedJob={"MaxRunning": 1})
    cluster.any_api.put("/v1/jobs", {"Job": spec | {"RunPolicy": policy}})
    token = json.loads(cluster.command(cluster.clients[0], "job", "token", "-json", name))
    settings = cluster.environment(cluster.clients[0])
    curl = ["curl", "-si", "--noproxy", "*", "-H", f"Authorization: Bearer {token['SecretID']}"]
    curl += ["--cacert", settings["NOMAD_CACERT"]]
    curl += ["--cert", settings["NOMAD_CLIENT_CERT"], "--key", settings["NOMAD_CLIENT_KEY"]]

    def send(path, *options):
        response = subprocess.check_output(
            [*curl, *options, settings["NOMAD_ADDR"] + path], text=True
        )
        head, _, body = response.partition("\n\n")
        status = int(head.split()[1])
        return json.loads(body) if status == 200 else response

    return send


def test_bad_requests_and_a_full_queue_get_their_statuses(cluster):
    send = caller_of(cluster, "slow", "exec sleep 600", MaxQueued=1)
    path = "/v1/job/slow/runs"
    for body, cause in (
        ('{"Cuont": 2}', "unknown field 'Cuont'"),
        ('{"Count": "2"}', "$.Count"),
        ('{"Count": 99999999999999999999999}', "Count"),
        ('{"TimeLimit": "soon"}', "duration"),
        ('{"Payload": "!"}', "base64"),
        ('{"Meta": {"a": "\\ud800"}}', "JSON"),
        ("[" * 50_000, "JSON object"),
    ):
        response = send(path, "-d", body)
        assert response.startswith("HTTP/1.1 400")
        assert cause in response
    assert "unknown query parameter 'wiat'" in send(f"{path}?wiat=5m", "-d", "{}")
    assert send("/v1/job/slow").startswith("HTTP/1.1 403")
    assert send(path) == []

    key = ("-H", "Idempotency-Key: one")
    first = send(path, *key, "-d", "\ufeff{}\r\n")
    assert send(path, *key, "-X", "POST")["ID"] == first["ID"]
    assert send(path, *key, "-d", '{"Priority": 1}').startswith("HTTP/1.1 422")
    wait(lambda: send(f"/v1/run/{first['ID']}")["State"] == "running")
    second = send(path, "-d", "{}")
    full = send(path, "-d", "{}")
    assert full.startswith("HTTP/1.1 429")
    assert "Retry-After: 10" in full
    # The second is canceled while it is being placed.
    for run in (first, second):
        assert send(f"/v1/run/{run['ID']}/cancel?wait=1m", "-d", "")["State"] == "canceled"
    assert send(f"{path}?wait=1m", "-d", '{"TimeLimit": "1s"}')["State"] == "timed_out"


def test_a_wait_outlasts_the_leader_and_a_retry_repeats_only_the_failure(cluster, tmp_path):
    script = f"""cd {tmp_path}; echo $NOMAD_ALLOC_INDEX >> starts
        until [ -e go ]; do sleep 0.2; done
        [ $NOMAD_ALLOC_INDEX != 1 ] || [ -e fixed ] || exit 7"""
    with receiving() as receiver, concurrent.futures.ThreadPoolExecutor() as pool:
        words = "alerts channel add -type runs -namespace default app".split()
        assert "whsec_" in cluster.command(
            cluster.clients[0], *words, f"http://{receiver.address}/"
        )
        send = caller_of(cluster, "parts", script, MaxCount=3, Notify="app")
        waiting = pool.submit(
            send, "/v1/job/parts/runs?wait=2m", "-d", '{"Count": 3, "Retries": 0}'
        )
        wait(lambda: waiting.done() or (tmp_path / "starts").exists())
        cluster.wait_leader().kill()
        (tmp_path / "go").touch()
        first = waiting.result()
        assert (first["ExitCode"], first["FailedIndexes"]) == (7, {"group": [1]})
        (tmp_path / "fixed").touch()
        second = send(f"/v1/run/{first['ID']}/retry?wait=1m", "-d", "")
        assert second["State"] == "succeeded"
        assert sorted((tmp_path / "starts").read_text().split()) == ["0", "1", "1", "2"]
        expected = {first["ID"], second["ID"]}
        wait(lambda: {request.headers["Webhook-Id"] for request in receiver.requests} == expected)
