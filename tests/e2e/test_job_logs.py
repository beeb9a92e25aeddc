"""`job logs` on a real cluster: every driver, agent restarts, garbage collection, ACLs and unreachable nodes."""

import json
import os
import re
import subprocess
import sys

import pytest

from nomadpy.demo.client import until
from tests.support.real_cluster import contained, group, isolated, job, on_node, real_cluster, shell

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

LONG_GRACE_CONFIG = 'server {\n  heartbeat_grace = "3m"\n}\n'
RETAIN = "client {\n task_logs {\n retention {\n min_free_percent = 0\n }\n }\n}\n"
NO_RETRIES = {
    "RestartPolicy": {"Attempts": 0, "Interval": 600_000_000_000, "Delay": 0, "Mode": "fail"},
    "ReschedulePolicy": {"Attempts": 0, "Unlimited": False},
}
WAIT = "while [ ! -e $NOMAD_ALLOC_DIR/data/go ]; do sleep 0.05; done"
CRASH_SCRIPT = (
    f'echo started; {WAIT}; printf "last words" >&2; touch $NOMAD_ALLOC_DIR/data/done; exit 7'
)


@pytest.fixture(scope="module")
def cluster(docker):
    with real_cluster(
        docker, servers=1, clients=2, acl=True, server_extra=LONG_GRACE_CONFIG, client_extra=RETAIN
    ) as running:
        yield running


def start_logs(cluster, *words, via="server-1"):
    return subprocess.Popen(
        [sys.executable, "-m", "nomadpy", "job", "logs", *words],
        env={**os.environ, **cluster.environment(cluster.daemon(via))},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def job_logs(cluster, *words, **options):
    process = start_logs(cluster, *words, **options)
    out, err = process.communicate(timeout=90)
    return process.returncode, out, err


def purge(cluster, job_id, allocs, **query):
    cluster.any_api.delete(f"/v1/job/{job_id}", purge="true", **query)

    def is_collected():
        cluster.any_api.put("/v1/system/gc")
        return not any(cluster.shared(alloc).exists() for alloc in allocs)

    until(is_collected, seconds=60, what="the directories to be removed", every_s=0.3)


def test_logs_of_tasks_that_died_before_an_agent_restart_and_a_system_gc_are_found(cluster, image):
    tasks = {
        "raw": shell(CRASH_SCRIPT),
        "exec": isolated(CRASH_SCRIPT),
        "docker": contained(image, CRASH_SCRIPT),
    }
    groups = [group(task, name=name, **NO_RETRIES) for name, task in tasks.items()]
    allocs = cluster.run(job("doomed", *groups, kind="batch", Constraints=[on_node("client-1")]))
    for alloc in allocs:
        cluster.wait_log(alloc, "started")
    agent = cluster.daemon("client-1")
    agent.kill()
    for alloc in allocs:
        data = cluster.shared(alloc) / "data"
        (data / "go").write_text("")
        until((data / "done").exists, seconds=30, what="the task's last words")
        if alloc["TaskGroup"] != "docker":
            stderr = cluster.shared(alloc) / "logs" / "main.stderr.0"
            until(stderr.read_text, seconds=30, what="the supervisor to store them")
    restarted = subprocess.check_output(["date", "-u", "+%FT%T.%6NZ"], text=True).strip()
    agent.start()
    cluster.wait_allocs("doomed", "failed", 3)

    def is_collected():
        cluster.command(cluster.servers[0], "system", "gc")
        return not any(cluster.shared(alloc).exists() for alloc in allocs)

    until(is_collected, seconds=60, what="the directories to be removed")
    agent.kill()
    agent.start()
    until(lambda: job_logs(cluster, "doomed")[0] == 0, seconds=60, what="the client to connect")

    status, out, err = job_logs(cluster, "-since", "1h", "doomed")
    assert (status, err) == (0, "")
    matches = [re.fullmatch(r"\S{23}Z (\w{8}) main (\w+)  (.*)", x) for x in out.splitlines()]
    assert sorted(line.groups() for line in matches) == sorted(
        (alloc["ID"][:8], *rest)
        for alloc in allocs
        for rest in (("stdout", "started"), ("stderr", "last words"))
    )
    # Lines have the time they were written, not the time the agent came back.
    _, out, _ = job_logs(cluster, "-json", "-grep", "^last", "-until", restarted, "doomed")
    lines = [json.loads(line) for line in out.splitlines()]
    assert {line["TaskGroup"] for line in lines} >= {"raw", "exec"}
    assert not any("Approximate" in line for line in lines)


def test_following_picks_up_new_children_and_survives_a_client_restart(cluster):
    script = f"echo hello; {WAIT}; echo goodbye"
    parent = job("report", group(shell(script), **NO_RETRIES), kind="batch", ParameterizedJob={})
    cluster.any_api.put("/v1/jobs", {"Job": parent})
    follower = start_logs(cluster, "-f", "-json", "report")
    try:
        assert follower.stderr.readline() == 'Waiting for output from job "report".\n'
        child = cluster.any_api.put("/v1/job/report/dispatch", {})["DispatchedJobID"]
        line = json.loads(follower.stdout.readline())
        assert (line["JobID"], line["Message"]) == (child, "hello")
        agent = cluster.daemon(line["NodeName"])
        agent.kill()
        assert f"logs on node {agent.name}" in follower.stderr.readline()
        shared = cluster.shared({"NodeName": agent.name, "ID": line["AllocID"]})
        (shared / "data" / "go").write_text("")
        agent.start()
        assert json.loads(follower.stdout.readline())["Message"] == "goodbye"
    finally:
        follower.kill()
        follower.communicate()


def test_access_to_a_purged_jobs_logs_follows_its_namespace(cluster):
    api, tokens = cluster.any_api, {}
    for name in ("red", "blue"):
        api.put(f"/v1/namespace/{name}", {"Name": name})
        rules = f'namespace "{name}" {{ capabilities = ["read-logs"] }}'
        api.put(f"/v1/acl/policy/{name}", {"Name": name, "Rules": rules})
        token = api.put("/v1/acl/token", {"Type": "client", "Policies": [name]})
        tokens[name] = token["SecretID"]
    job_spec = job(
        "payroll", group(shell("echo salaries"), **NO_RETRIES), kind="batch", Namespace="red"
    )
    api.put("/v1/jobs", {"Job": job_spec})

    def completed():
        allocs = api.get("/v1/job/payroll/allocations", namespace="red")
        return [alloc for alloc in allocs if alloc["ClientStatus"] == "complete"]

    purge(cluster, "payroll", until(completed, seconds=60, what="the job"), namespace="red")

    def read(token, namespace):
        words = ("-token", tokens[token], "-namespace", namespace, "payroll")
        status, out, err = job_logs(cluster, *words, via="client-2")
        return status, "salaries" in out, "Permission denied" in err

    assert read("red", "red") == (0, True, False)
    assert read("blue", "red") == (1, False, True)
    assert read("blue", "blue")[:2] == (1, False)
    assert read("blue", "*")[:2] == (1, False)
    # A new tenant that gets the same name starts without the old one's logs.
    api.delete("/v1/namespace/red")
    api.put("/v1/namespace/red", {"Name": "red"})
    assert read("red", "red")[:2] == (1, False)


def test_an_unreachable_node_is_named_and_the_other_nodes_logs_are_shown(cluster):
    task = shell("echo on ${node.unique.name}; exec sleep 600")
    for alloc in cluster.run(job("everywhere", group(task), kind="system"), count=2):
        cluster.wait_log(alloc, "on client")
    assert job_logs(cluster, "-task", "mian", "every")[2].endswith("Its tasks are: main\n")
    cluster.daemon("client-2").kill()
    try:
        status, out, err = job_logs(cluster, "everywhere")
    finally:
        cluster.daemon("client-2").start()
    assert (status, out.split("  ")[1:]) == (2, ["on client-1\n"])
    assert re.fullmatch(r"Warning: logs on node client-2 \(\w{8}\) may be missing: .*\n", err)
