"""Ways for a job to fail, on real agents: the API, the job list and `job status` report the same health and cause.

All cases are submitted to one cluster together. The second client is killed as soon as its jobs run.
"""

import json
import re
from collections.abc import Iterator
from typing import NamedTuple
from urllib.parse import quote

import pytest

from nomadpy.cli.main import main
from nomadpy.demo.client import until
from nomadpy.demo.dockerd import Docker
from tests.support.real_cluster import (
    SECOND,
    Json,
    RealCluster,
    contained,
    group,
    isolated,
    job,
    on_node,
    real_cluster,
    shell,
)
from tests.support.safeguards import lifted
from tests.support.webhook_receiver import Receiver, receiving

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

SERVER = 'server {\n  min_heartbeat_ttl = "2s"\n  heartbeat_grace = "8s"\n}\n'
CLIENT = 'plugin "mock_driver" {}\n' + lifted("artifacts.deny")
HOUR = 3600 * SECOND
WAIT_S = 120
SLEEP = "exec sleep 600"
CRASH = "echo 'cannot open config.yml' >&2; exit 3"
NO_RESTART = {"RestartPolicy": {"Attempts": 0, "Mode": "fail"}}
NO_RETRY = {**NO_RESTART, "ReschedulePolicy": {"Attempts": 0, "Unlimited": False}}
BACKOFF = {"RestartPolicy": {"Attempts": 1, "Delay": HOUR, "Interval": 2 * HOUR, "Mode": "delay"}}
LOOP = {"RestartPolicy": {"Attempts": 1000, "Delay": 2 * SECOND, "Interval": HOUR, "Mode": "delay"}}
SLOW_HEALTH = {"Update": {"MinHealthyTime": 200 * SECOND, "HealthCheck": "task_states"}}
NIGHTLY = {"Periodic": {"Spec": "0 3 29 2 *", "SpecType": "cron", "Enabled": True}}
MISSING_FILE = "http://RECEIVER/missing"


class Case(NamedTuple):
    """`reason` is a regular expression for the whole reason, and `stderr` is a line that `job status` must show."""

    spec: Json
    state: str
    reason: str
    counts: str = "0/1"
    stderr: str = ""


def mock(name: str = "main", **config: object) -> Json:
    return {**shell("", name=name), "Driver": "mock_driver", "Config": config}


def make_job(
    name: str, *tasks: Json, kind: str = "service", node: str = "client-1", **fields
) -> Json:
    """A job with one group. Fields that start with `job_` go to the job."""
    job_fields = {key[4:]: fields.pop(key) for key in list(fields) if key.startswith("job_")}
    return job(name, group(*tasks, **fields), kind=kind, Constraints=[on_node(node)], **job_fields)


def checked(name: str, check: Json, deadline_s: int = 300) -> Json:
    """Group fields for a service whose port nothing listens on."""
    check = {"Name": "alive", "Interval": SECOND, "Timeout": SECOND, **check}
    return {
        "Networks": [{"DynamicPorts": [{"Label": "http"}]}],
        "Services": [{"Name": name, "Provider": "nomad", "PortLabel": "http", "Checks": [check]}],
        "Update": {
            "MinHealthyTime": SECOND,
            "HealthCheck": "checks",
            "HealthyDeadline": deadline_s * SECOND,
        },
    }


def template(text: str) -> Json:
    return {"Templates": [{"DestPath": "local/out", "EmbeddedTmpl": text}]}


def sized(task: Json, **resources: int) -> Json:
    return {**task, "Resources": {**task["Resources"], **resources}}


EXITED = 'task "main" exited with code 3'
START = 'task "main" failed to start: '
STDERR = "cannot open config.yml"
FAILING_TASK = mock(run_for="10ms", exit_code=3)
RESTART_ON_FAILURE = {"Type": "tcp", "CheckRestart": {"Limit": 1, "Grace": SECOND}}
ONLY_SECOND = "[ $NOMAD_ALLOC_INDEX = 0 ] && exec sleep 600; " + CRASH
PRESTART = {**mock("migrate", run_for="10ms", exit_code=2), "Lifecycle": {"Hook": "prestart"}}

CASES = [
    Case(
        make_job("crash-loop", shell(CRASH), **LOOP, **SLOW_HEALTH),
        "failing",
        EXITED,
        "[01]/1",
        STDERR,
    ),
    Case(make_job("backoff", shell(CRASH), **BACKOFF), "failing", EXITED, stderr=STDERR),
    Case(
        make_job("rescheduling", FAILING_TASK, **NO_RESTART, **SLOW_HEALTH),
        "failing",
        EXITED,
        "[01]/1",
    ),
    Case(
        make_job("gave-up", FAILING_TASK, **NO_RETRY, Update={"MaxParallel": 0}),
        "failed",
        EXITED,
    ),
    Case(
        make_job("exits-cleanly", mock(run_for="10ms"), **BACKOFF),
        "failing",
        'task "main" exited with code 0, but it must keep running',
    ),
    Case(
        make_job("segfault", shell("kill -SEGV $$"), **BACKOFF),
        "failing",
        r'task "main" was killed by signal 11 \(SIGSEGV\)',
    ),
    Case(
        make_job("oom", mock(run_for="10ms", exit_code=137, oom_killed=True), **BACKOFF),
        "failing",
        r'task "main" ran out of memory \(OOM killed\)',
    ),
    Case(
        make_job("bad-image", contained("RECEIVER/missing:1", SLEEP), kind="batch", **NO_RETRY),
        "failed",
        START + ".*missing:1.*",
    ),
    Case(
        make_job("bad-command", shell("", Config={"command": "/no/such"}), **NO_RESTART),
        "failing",
        START + ".*/no/such.*",
    ),
    Case(
        make_job("denied-root", isolated(SLEEP, User="root"), **NO_RESTART),
        "failing",
        START + ".*denied_host_uids.*",
    ),
    Case(
        make_job("unknown-user", shell(SLEEP, User="no-such"), **NO_RESTART),
        "failing",
        START + ".*no-such.*",
    ),
    Case(
        make_job(
            "bad-artifact", shell(SLEEP, Artifacts=[{"GetterSource": MISSING_FILE}]), **NO_RESTART
        ),
        "failing",
        START + ".*failed to download artifact.*404.*",
    ),
    Case(
        make_job("bad-template", {**mock(), **template('{{ "x" | parseInt }}')}, **NO_RESTART),
        "failing",
        START + ".*parseInt.*",
    ),
    Case(
        make_job(
            "missing-variable",
            {**mock(), **template('{{ with nomadVar "nomad/jobs/missing-variable" }}{{ end }}')},
        ),
        "blocked",
        'task "main" is waiting for template input .*nomad/jobs/missing-variable.*',
    ),
    Case(
        make_job(
            "failing-check", mock(), **checked("a", {"Type": "http", "Path": "/"}, deadline_s=3)
        ),
        "failing",
        r'health check "alive" is failing( \(.*\))?',
        "1/1",
    ),
    Case(
        make_job(
            "script-check",
            mock(exec_command={"stdout_string": STDERR, "exit_code": 2}),
            **checked(
                "c", {"Type": "script", "Command": "/check", "TaskName": "main"}, deadline_s=3
            ),
        ),
        "failing",
        'health check "alive" is failing',
        "1/1",
    ),
    Case(
        make_job("check-restart", mock(), **checked("b", RESTART_ON_FAILURE), **BACKOFF),
        "failing",
        'task "main" failed health check "alive"',
    ),
    Case(
        make_job("prestart", PRESTART, mock(), **NO_RESTART),
        "failing",
        'task "migrate" exited with code 2',
    ),
    Case(
        make_job(
            "sibling", mock("app"), mock(run_for="1s", exit_code=3), **NO_RESTART, **SLOW_HEALTH
        ),
        "failing",
        EXITED,
        "[01]/1",
    ),
    Case(
        make_job("one-of-two", shell(ONLY_SECOND), count=2, **BACKOFF, Update={"MaxParallel": 0}),
        "degraded",
        EXITED,
        "1/2",
        STDERR,
    ),
    Case(
        job(
            "one-group-of-two",
            group(mock(), name="web"),
            group(FAILING_TASK, name="db", **BACKOFF),
            Constraints=[on_node("client-1")],
        ),
        "failing",
        'group "db": ' + EXITED,
        "1/2",
    ),
    Case(
        make_job("no-capacity", sized(mock(), MemoryMB=9_000_000)),
        "blocked",
        "no node fits: 1 without enough memory.*",
    ),
    Case(
        make_job("no-match", mock(), node="nowhere"),
        "blocked",
        "no node fits: . excluded by .*nowhere",
    ),
    Case(
        make_job("no-datacenter", mock(), job_Datacenters=["mars"]),
        "blocked",
        "no node fits: no nodes are ready in the job's datacenters and node pool",
    ),
    Case(
        make_job(
            "port-taken",
            mock(),
            count=2,
            Networks=[{"ReservedPorts": [{"Label": "p", "Value": 19099}]}],
        ),
        "degraded",
        "no node fits: .*port.*",
        "1/2",
    ),
    Case(
        make_job("system-nowhere", mock(), kind="system", node="nowhere"),
        "blocked",
        "no node fits: .*nowhere",
        "0/[01]",
    ),
    Case(make_job("system-crash", FAILING_TASK, kind="system", **BACKOFF), "failing", EXITED),
    Case(
        make_job("lost-node", mock(), node="client-2"),
        "blocked",
        'node "client-2" was lost; no node fits: .*',
    ),
    Case(
        make_job(
            "disconnected",
            mock(),
            node="client-2",
            Disconnect={"LostAfter": HOUR, "Replace": False},
        ),
        "failing",
        'node "client-2" is disconnected',
    ),
    Case(
        make_job("batch", shell(CRASH), kind="batch", **NO_RETRY), "failed", EXITED, stderr=STDERR
    ),
    Case(
        make_job("timed-out", mock(), kind="batch", MaxRunDuration=SECOND),
        "failed",
        "allocation exceeded max_run_duration",
    ),
    Case(
        make_job("after-batch", mock(), kind="batch", job_DependsOn=[{"Job": "batch"}]),
        "failed",
        '.*job "batch" failed.*',
    ),
    Case(
        make_job("after-nothing", mock(), job_DependsOn=[{"Job": "absent"}]),
        "blocked",
        'waiting for job "absent" to be registered',
    ),
    Case(
        {**make_job("nightly", shell(CRASH), kind="batch", **NO_RETRY), **NIGHTLY},
        "failed",
        "last run: " + EXITED,
        "0/0",
        STDERR,
    ),
    Case(
        make_job("dispatched", FAILING_TASK, kind="batch", **NO_RETRY, job_ParameterizedJob={}),
        "failed",
        "last run: " + EXITED,
        "0/0",
    ),
    # For contrast, jobs that have not failed.
    Case(make_job("web", mock(), count=2), "healthy", "", "2/2"),
    Case(make_job("report", mock(run_for="10ms"), kind="batch"), "succeeded", "", "0/0"),
    Case(make_job("idle", mock(), count=0), "stopped", "scaled to zero", "0/0"),
]


def with_address(value, address: str):
    if isinstance(value, dict):
        return {key: with_address(item, address) for key, item in value.items()}
    if isinstance(value, list):
        return [with_address(item, address) for item in value]
    return value.replace("RECEIVER", address) if isinstance(value, str) else value


@pytest.fixture(scope="module")
def receiver() -> Iterator[Receiver]:
    """Its 404 for every GET stands in for a registry and an artifact server that lack the file."""
    with receiving() as running:
        yield running


@pytest.fixture(scope="module")
def cluster(docker: Docker, receiver: Receiver) -> Iterator[RealCluster]:
    with real_cluster(
        docker, acl=True, servers=1, clients=2, server_extra=SERVER, client_extra=CLIENT
    ) as running:
        api = running.any_api
        for case in CASES:
            api.put("/v1/jobs", {"Job": with_address(case.spec, receiver.address)})
        api.put("/v1/job/nightly/periodic/force")
        api.put("/v1/job/dispatched/dispatch", {})
        for name in ("lost-node", "disconnected"):
            running.wait_allocs(name, "running", 1, seconds=WAIT_S)
        running.daemon("client-2").kill()
        yield running


@pytest.fixture
def cli(cluster: RealCluster, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]):
    """Run a command in this process, and return its exit code and output."""
    for name, value in cluster.environment(cluster.servers[0]).items():
        monkeypatch.setenv(name, value)

    def run(*words: str) -> tuple[int, str]:
        capsys.readouterr()
        return main(words), "".join(capsys.readouterr())

    return run


def health_of(cluster: RealCluster, job_id: str) -> Json:
    return cluster.any_api.get(f"/v1/job/{quote(job_id, safe='')}/health")


def settled(
    cluster: RealCluster, job_id: str, state: str, reason: str = ".*", counts: str = ".*"
) -> Json:
    seen = {}

    def poll() -> bool:
        seen.update(health_of(cluster, job_id))
        text = f"{seen['State']} {seen['Running']}/{seen['Desired']} {seen['Reason']}"
        return bool(re.fullmatch(f"{state} {counts} {reason}", text, re.DOTALL))

    try:
        until(poll, seconds=WAIT_S, what=f"{job_id} to be {state}: {reason}", every_s=0.2)
    except TimeoutError as error:
        raise AssertionError(f"{error}\n{seen}\n{cluster.explain(job_id)}") from error
    return seen


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.spec["ID"])
def test_every_view_reports_the_same_health_and_cause(
    case: Case, cluster: RealCluster, cli
) -> None:
    job_id = case.spec["ID"]
    # A job that keeps retrying can change between two reads, so retry until it has held still for all of them.
    for _ in range(20):
        health = settled(cluster, job_id, case.state, case.reason, case.counts)
        (listed,) = [row for row in cluster.any_api.get("/v1/jobs") if row["ID"] == job_id]
        (row,) = [
            line for line in cli("job", "status")[1].splitlines() if line.split()[0] == job_id
        ]
        status = cli("job", "status", job_id)[1]
        if listed["Health"] == health == health_of(cluster, job_id):
            break
    assert listed["Health"] == health
    reason = re.escape(health["Reason"].replace("\n", "\\n"))
    assert re.search(rf" {case.state} +{case.counts} *{reason}$", row), row
    assert re.search(rf"^Health += {case.state}\b", status, re.MULTILINE), status
    assert bool(re.search(rf"^Reason += {reason}$", status, re.MULTILINE)) == bool(reason), status
    assert (f"  | {STDERR}\n" in status) == bool(case.stderr), status
    assert STDERR not in str(health)


def test_alloc_status_shows_the_exit_reason_and_stderr(cluster: RealCluster, cli) -> None:
    out = cli("alloc", "status", settled(cluster, "batch", "failed")["AllocID"])[1]
    assert 'Task "main" exited with code 3\n' in out
    assert f"  | {STDERR}\n" in out


def test_stderr_needs_read_logs_and_the_reason_needs_read_job(cluster: RealCluster, cli) -> None:
    settled(cluster, "batch", "failed")
    api, tokens = cluster.any_api, {}
    for name, capabilities in (("lister", '"list-jobs"'), ("reader", '"list-jobs", "read-job"')):
        rules = f'namespace "default" {{ capabilities = [{capabilities}] }}'
        api.put(f"/v1/acl/policy/{name}", {"Name": name, "Rules": rules})
        tokens[name] = api.put("/v1/acl/token", {"Type": "client", "Policies": [name]})["SecretID"]
    code, out = cli("job", "status", "-token", tokens["reader"], "batch")
    assert (code, EXITED in out, STDERR in out) == (0, True, False)
    assert "your token needs the read-logs capability" in out
    code, out = cli("job", "status", "-token", tokens["lister"])
    assert (code, " failed " in out, "exited" in out) == (0, True, False)


def test_job_run_shows_the_cause_and_output_cannot_control_the_terminal(cli, tmp_path) -> None:
    hostile = r"printf '\033]0;title\007\033[2J\033[31mboom\033[0m\n' >&2; exit 3"
    deadline = {"Update": {"MinHealthyTime": 200 * SECOND, "ProgressDeadline": 0}}
    for spec, flags in (
        (make_job("run-service", shell(hostile), **NO_RETRY, **deadline), ()),
        (make_job("run-batch", shell(hostile), kind="batch", **NO_RETRY), ("-wait",)),
    ):
        path = tmp_path / f"{spec['ID']}.json"
        path.write_text(json.dumps({"Job": spec}))
        code, out = cli("job", "run", *flags, str(path))
        assert (code, "exited with code 3" in out) == (1, True), out
        assert "  | \\u001b]0;title\\u0007\\u001b[2Jboom\n" in out


def test_health_is_in_the_metrics(cluster: RealCluster) -> None:
    def states() -> dict[str, str]:
        gauges = cluster.any_api.get("/v1/metrics")["Gauges"]
        return {
            gauge["Labels"]["job"]: gauge["Labels"]["state"]
            for gauge in gauges
            if gauge["Name"].endswith("job_health.state")
        }

    expected = {"nightly": "failed", "web": "healthy", "backoff": "failing"}
    until(
        lambda: expected.items() <= states().items(),
        seconds=WAIT_S,
        what="health gauges",
        every_s=0.5,
    )
    assert not [name for name in states() if "/" in name]
