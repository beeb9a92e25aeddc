"""An agent restart does not disturb tasks, lose or duplicate log lines, or miss an exit."""

import contextlib
import itertools
import time
from collections.abc import Iterator

import pytest

from nomadpy.demo.client import until
from nomadpy.demo.dockerd import Docker
from nomadpy.demo.leftovers import is_alive
from tests.support.real_cluster import Json, RealCluster, contained, group, job, real_cluster, shell

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

DOWNTIME_S = 2.5
# On a busy machine three starts in a row take longer than a server usually waits for a heartbeat.
LONG_GRACE_CONFIG = 'server {\n  heartbeat_grace = "3m"\n}\n'
COUNT = 'echo "pid $$"; i=0; while true; do i=$((i+1)); echo "line $i"; sleep 0.03; done'
RUNS = itertools.count(1)
# Waits for a command in a file, so that the test can send it while the agent is down.
EXIT_7_ONCE = """
if [ -e $NOMAD_ALLOC_DIR/data/ran ]; then echo second run; exec sleep 600; fi
echo first run; echo > $NOMAD_ALLOC_DIR/data/ran
while [ ! -e $NOMAD_ALLOC_DIR/data/go ]; do sleep 0.05; done
exit 7
"""
EXIT_7 = 'while [ ! -e $NOMAD_ALLOC_DIR/data/go ]; do sleep 0.05; done; echo "last words"; exit 7'
EAT_MEMORY = """
while [ ! -e $NOMAD_ALLOC_DIR/data/go ]; do sleep 0.05; done
x=0123456789abcdef; while true; do x=$x$x$x$x; done
"""
ONE_RESTART = {"Attempts": 1, "Interval": 600_000_000_000, "Delay": 100_000_000, "Mode": "fail"}
NO_RESTART = {"Attempts": 0, "Interval": 600_000_000_000, "Delay": 0, "Mode": "fail"}
NO_RESCHEDULE = {"Attempts": 0, "Unlimited": False}


@pytest.fixture(scope="module")
def cluster(docker: Docker) -> Iterator[RealCluster]:
    """One server and one client over mutual TLS."""
    with real_cluster(docker, servers=1, clients=1, server_extra=LONG_GRACE_CONFIG) as running:
        yield running


def numbers(text: str) -> list[int]:
    """The numbered lines of a log."""
    return [int(line.split()[1]) for line in text.splitlines() if line.startswith("line ")]


def restart_with_downtime(cluster: RealCluster, orders: list[Json]) -> None:
    """Kill the agent, send commands to the tasks, and restart it a few seconds later."""
    agent = cluster.clients[0]
    agent.kill()
    for alloc in orders:
        (cluster.shared(alloc) / "data" / "go").write_text("")
    time.sleep(DOWNTIME_S)
    agent.start()


def test_tasks_and_logs_survive_sigkill_of_the_agent(cluster: RealCluster, image: str) -> None:
    name = f"counters-{next(RUNS)}"
    process_alloc, container_alloc = sorted(
        cluster.run(
            job(
                name,
                group(shell(COUNT), name="plain"),
                group(contained(image, COUNT), name="zboxed"),
            )
        ),
        key=lambda a: str(a["TaskGroup"]),
    )
    pid = int(cluster.wait_log(process_alloc, "line 1\n").split()[1])
    container = cluster.container(container_alloc)
    cluster.wait_log(container_alloc, "line 1\n")
    agent = cluster.clients[0]
    # The third kill happens while the agent is still recovering its tasks.
    for away_s, up_s in ((DOWNTIME_S, 3.0), (0.4, 0.8), (DOWNTIME_S, 0.0)):
        agent.kill()
        assert is_alive(pid)
        time.sleep(away_s)
        agent.start()
        time.sleep(up_s)
    seen = {}
    for alloc in (process_alloc, container_alloc):
        # Until the agent reconnects, the response is an error message.
        seen[alloc["ID"]] = max(
            until(lambda a=alloc: numbers(cluster.logs(a)), seconds=20, what="log")
        )

    def tasks_progress() -> bool:
        return all(
            max(numbers(cluster.logs(a))) > seen[a["ID"]] + 20
            for a in (process_alloc, container_alloc)
        )

    until(tasks_progress, seconds=20, what="the logs to go on")
    for alloc in (process_alloc, container_alloc):
        logged = numbers(cluster.logs(alloc))
        assert logged == list(range(1, len(logged) + 1)), alloc["Name"]
        assert "pid" in cluster.logs(alloc).splitlines()[0]
    assert is_alive(pid)
    now = cluster.container(container_alloc)
    assert now["Id"] == container["Id"]
    assert now["State"]["Pid"] == container["State"]["Pid"]
    assert now["State"]["StartedAt"] == container["State"]["StartedAt"]
    present = {a["ID"]: a for a in cluster.allocs(name)}
    assert set(present) == {process_alloc["ID"], container_alloc["ID"]}, cluster.explain(name)
    for alloc in present.values():
        assert (alloc["DesiredStatus"], alloc["ClientStatus"]) == ("run", "running")
        state = alloc["TaskStates"]["main"]
        assert state["Restarts"] == 0
        assert [e["Type"] for e in state["Events"]].count("Started") == 1
    cluster.stop_job(name)
    assert not is_alive(pid)


def test_an_exit_while_the_agent_is_down_is_reported_and_follows_the_restart_policy(
    cluster: RealCluster, image: str
) -> None:
    # Use a new job each time, to avoid leftovers from an earlier attempt.
    name = f"endings-{next(RUNS)}"
    with_restart = {"RestartPolicy": ONE_RESTART}
    no_retries = {"RestartPolicy": NO_RESTART, "ReschedulePolicy": NO_RESCHEDULE}
    allocs = cluster.run(
        job(
            name,
            group(shell(EXIT_7_ONCE), name="plain-again", **with_restart),
            group(contained(image, EXIT_7_ONCE), name="boxed-again", **with_restart),
            group(shell(EXIT_7), name="plain-over", **no_retries),
            group(contained(image, EXIT_7), name="boxed-over", **no_retries),
            group(contained(image, EAT_MEMORY), name="boxed-oom", **no_retries),
            kind="batch",
        )
    )
    by_group = {a["TaskGroup"]: a for a in allocs}
    for group_name in ("plain-again", "boxed-again"):
        cluster.wait_log(by_group[group_name], "first run")
    restart_with_downtime(cluster, allocs)
    cluster.wait_allocs(name, "failed", 3)
    for group_name in ("plain-again", "boxed-again"):
        assert cluster.wait_log(by_group[group_name], "second run") == "first run\nsecond run\n"
    # While a task waits for its restart, its allocation is pending.
    cluster.wait_allocs(name, "running", 2)
    for group_name, alloc in by_group.items():
        current = cluster.alloc(alloc["ID"])
        state = current["TaskStates"]["main"]
        finished = [e for e in state["Events"] if e["Type"] == "Terminated"]
        assert len(finished) == 1, group_name
        assert finished[0]["Details"]["exit_code"] == (
            "137" if group_name == "boxed-oom" else "7"
        ), group_name
        assert finished[0]["ExitCode"] == (137 if group_name == "boxed-oom" else 7), group_name
        if group_name.endswith("again"):
            assert state["Restarts"] == 1
            assert state["State"] == "running"
            assert "Restarting" in [e["Type"] for e in state["Events"]]
        else:
            assert current["ClientStatus"] == "failed"
            assert state["Failed"] is True
            assert state["State"] == "dead"
        if group_name.endswith("over"):
            assert cluster.logs(alloc) == "last words\n"
    events = cluster.alloc(by_group["boxed-oom"]["ID"])["TaskStates"]["main"]["Events"]
    terminated = next(e for e in events if e["Type"] == "Terminated")
    assert terminated["Details"]["oom_killed"] == "true"
    assert "OOM Killed" in terminated["DisplayMessage"]
    cluster.stop_job(name)


def test_stops_and_updates_while_the_agent_is_down_apply_when_it_returns(
    cluster: RealCluster, image: str
) -> None:
    script = 'echo "pid $$"; while true; do sleep 0.1; done'
    stopped = job(
        "stopped", group(shell(script), name="plain"), group(contained(image, script), name="boxed")
    )
    allocs = cluster.run(stopped)
    (changed,) = cluster.run(job("changed", group(shell(script))))
    process_alloc = next(a for a in allocs if a["TaskGroup"] == "plain")
    pids = [int(cluster.wait_log(a, "pid ").split()[1]) for a in (process_alloc, changed)]
    agent = cluster.clients[0]
    # A graceful stop also leaves tasks running.
    assert agent.stop() == 0
    assert all(is_alive(p) for p in pids)
    cluster.any_api.delete("/v1/job/stopped")
    cluster.any_api.put("/v1/jobs", {"Job": job("changed", group(shell(script, Env={"NEW": "1"})))})
    agent.start()
    cluster.wait_allocs("stopped", "complete", 2)
    until(lambda: not any(is_alive(p) for p in pids), seconds=20, what="the old tasks to end")
    (now,) = cluster.wait_allocs("changed", "running", 1)
    assert now["ID"] != changed["ID"]
    cluster.stop_job("changed")


def test_a_missing_container_is_replaced_and_reported(cluster: RealCluster, image: str) -> None:
    (alloc,) = cluster.run(job("gone", group(contained(image, COUNT))))
    first = cluster.container(alloc)["Id"]
    cluster.clients[0].kill()
    assert cluster.docker is not None
    with contextlib.closing(cluster.docker.client()) as client:
        client.containers.get(first).remove(force=True)
    cluster.clients[0].start()

    def event_types() -> list[str]:
        state = cluster.alloc(alloc["ID"])["TaskStates"]["main"]
        return [e["Type"] for e in state["Events"]]

    until(lambda: event_types().count("Started") == 2, seconds=30, what="a second container")
    assert "Driver" in event_types()
    assert cluster.container(alloc)["Id"] != first
    (present,) = cluster.wait_allocs("gone", "running", 1)
    assert present["ID"] == alloc["ID"]
    cluster.stop_job("gone")
