"""`nomadpy mapreduce` on one server and three agents with access control; the last test takes a node away."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from nomadpy.demo.client import until
from tests.support.real_cluster import Json, RealCluster, group, job, real_cluster, shell
from tests.support.word_counts import LOOPBACK, counts_in, kill_node, write_text

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

WORDS = """awk '{ for (i = 1; i <= NF; i++) print $i "\\t1" } END { print "reporter:counter:text,lines," NR > "/dev/stderr" }'"""
SUM = """awk -F'\\t' '$1 != k { if (n) print k "\\t" n; k = $1; n = 0 } { n += $2 } END { if (n) print k "\\t" n }'"""
RAW = ("-driver", "raw_exec", "-python", sys.executable)


@pytest.fixture(scope="module")
def cluster() -> Iterator[RealCluster]:
    with real_cluster(servers=1, clients=3, acl=True, client_extra=LOOPBACK) as running:
        yield running


class Command:
    """One run over the file `in` of a folder."""

    def __init__(self, cluster: RealCluster, directory: Path) -> None:
        self.cluster = cluster
        self.folder = directory

    def start(self, *flags: str) -> Command:
        line = "-m nomadpy mapreduce -json -input in -output out -cpu 50 -memory 128 -disk 200"
        with (self.folder / "log").open("w") as log:
            self.process = subprocess.Popen(
                [sys.executable, *line.split(), *flags],
                cwd=self.folder,
                env={**os.environ, **self.cluster.environment(self.cluster.servers[0])},
                stdout=subprocess.PIPE,
                stderr=log,
            )
        return self

    @property
    def log(self) -> str:
        return (self.folder / "log").read_text()

    @property
    def job_id(self) -> str:
        return self.log.split()[1]

    def wait_for(self, text: str) -> None:
        until(lambda: text in self.log, seconds=90, what=text)

    def counters(self) -> Json:
        printed, _ = self.process.communicate(timeout=150)
        assert self.process.returncode == 0
        return json.loads(printed)["Counters"]

    def parts(self) -> list[str]:
        assert (self.folder / "out/_SUCCESS").exists()
        return [part.read_text() for part in sorted(self.folder.glob("out/part-*"))]

    def failure(self) -> str:
        self.process.communicate(timeout=150)
        assert self.process.returncode != 0
        assert sorted(os.listdir(self.folder)) == ["in", "log"]
        assert self.cluster.any_api.get(f"/v1/job/{self.job_id}")["Stop"]
        return self.log


@pytest.fixture
def run(cluster: RealCluster, tmp_path: Path) -> Iterator[Command]:
    (tmp_path / "in").write_text("a\n")
    command = Command(cluster, tmp_path)
    yield command
    command.process.kill()
    command.process.communicate()
    print(command.log)


def token_for(cluster: RealCluster, *capabilities: str) -> str:
    name = "-".join(capabilities)
    rules = f'namespace "default" {{ capabilities = {json.dumps(capabilities)} }}'
    cluster.any_api.put(f"/v1/acl/policy/{name}", {"Name": name, "Rules": rules})
    return cluster.any_api.put("/v1/acl/token", {"Type": "client", "Policies": [name]})["SecretID"]


def test_isolated_workers_run_a_shipped_script_with_the_documented_permissions(
    run: Command,
) -> None:
    expected = write_text(run.folder / "in", 2000)
    (run.folder / "words").write_text(f'#!/bin/sh\n[ "$KEY" = hunter2 ] && {WORDS}\n')
    token = token_for(run.cluster, "submit-job", "read-job", "alloc-exec")
    flags = "-file words -mapper words -cmdenv KEY=hunter2 -split-size 100KiB -sort-memory 64KiB"
    counters = run.start(*flags.split(), "-reducer", SUM, "-token", token).counters()
    assert counts_in(*run.parts()) == expected
    assert counters["MapReduce"]["Spilled records"] > 19_000
    assert "hunter2" not in json.dumps(run.cluster.any_api.get(f"/v1/job/{run.job_id}"))


@pytest.mark.rotating(4)
def test_a_failing_program_ends_the_run_with_its_own_message(run: Command) -> None:
    log = run.start(*RAW, "-attempts=2", "-mapper", r"printf 'bad \033[2J' >&2; exit 3").failure()
    assert "map 0 has no attempts left: m_000000_1 (in) on client-" in log
    assert "the mapper failed with exit code 3\n  bad \\u001b[2J" in log


@pytest.mark.rotating(4)
def test_a_missing_exec_capability_is_reported(run: Command) -> None:
    token = token_for(run.cluster, "submit-job", "read-job")
    assert "alloc-exec" in run.start(*RAW, "-token", token).failure()


@pytest.mark.rotating(4)
def test_empty_input_produces_empty_parts(run: Command) -> None:
    (run.folder / "in").write_text("")
    run.start(*RAW, "-numReduceTasks=2", "-workers=1", "-reducer", "cat").counters()
    assert run.parts() == ["", ""]


@pytest.mark.rotating(4)
def test_a_task_of_another_job_gets_no_map_output(run: Command, cluster: RealCluster) -> None:
    run.start(*RAW, "-reducer", "sleep 300").wait_for("map 1/1")
    (worker,) = cluster.allocs(run.job_id)
    (port,) = cluster.alloc(worker["ID"])["AllocatedResources"]["Shared"]["Ports"]
    fetch_script = (
        f"echo m_000000_0 0 | openssl s_client -quiet -connect {port['HostIP']}:{port['Value']}"
    )
    script = f"{fetch_script}; {fetch_script} -cert $NOMAD_TASK_CERT_FILE -key $NOMAD_TASK_KEY_FILE; echo end"
    cluster.any_api.put("/v1/jobs", {"Job": job("other", group(shell(script)), kind="batch")})
    assert cluster.wait_log(*cluster.wait_allocs("other", "complete", 1), "end") == "end\n"
    log = cluster.wait_log(
        worker, "does not belong to a worker of this job", task="worker", kind="stderr"
    )
    assert "PEER_DID_NOT_RETURN_A_CERTIFICATE" in log
    run.process.terminate()
    assert "interrupted" in run.failure()


@pytest.mark.long
@pytest.mark.parametrize("driver", [RAW, ()], ids=["raw_exec", "exec"])
def test_a_speculative_attempt_wins_and_the_slow_one_is_killed(
    run: Command, driver: tuple[str, ...]
) -> None:
    def sleeps() -> bool:
        return any(p.info["cmdline"] == ["sleep", "987"] for p in psutil.process_iter(["cmdline"]))

    expected = write_text(run.folder / "in", 100)
    mapper = f"{WORDS}; case $mapreduce_task_attempt_id in *1_0) sleep 987; echo late;; esac"
    run.start(*driver, "-split-size=4KiB", "-mapper", mapper, "-reducer", f"sleep 8; {SUM}")
    until(sleeps, seconds=60, what="the slow attempt")
    until(lambda: not sleeps(), seconds=60, what="its end")
    assert "reduce 1/1" not in run.log
    assert run.counters()["MapReduce"]["Speculative attempts"] >= 1
    assert counts_in(*run.parts()) == expected


@pytest.mark.long
def test_a_silent_program_is_retried_and_one_reporting_progress_continues(run: Command) -> None:
    mapper = """case $mapreduce_task_attempt_id in *_0) echo partial; sleep 300;; esac
        for n in 1 2 3 4 5 6 7 8; do echo reporter:status:busy >&2; sleep 0.5; done
        printf $mapreduce_map_input_file"""
    run.start(*RAW, "-timeout=2s", "-reducer=NONE", "-mapper", mapper).counters()
    assert "the mapper made no progress for 2 s" in run.log
    assert run.parts() == ["in\n"]


@pytest.mark.long
def test_workers_that_cannot_start_explain_why(run: Command) -> None:
    assert "no-python" in run.start("-python=no-python", "-wait=12s").failure().splitlines()[-1]


@pytest.mark.long
def test_workers_exit_when_the_command_is_killed(run: Command) -> None:
    run.start("-reducer", "sleep 600").wait_for("map 1/1")
    run.process.kill()
    (worker,) = run.cluster.wait_allocs(run.job_id, "complete", 1, seconds=200)
    assert "no contact with the coordinator" in run.cluster.logs(
        worker, task="worker", kind="stderr"
    )


@pytest.mark.long
def test_a_run_outlasts_a_restart_of_the_server_that_it_talks_to(run: Command) -> None:
    run.start(*RAW, "-reducer", "sleep 4; cat").wait_for("map 1/1")
    run.cluster.servers[0].kill()
    run.cluster.servers[0].start()
    counters = run.counters()["MapReduce"]
    assert (counters["Map attempts"], counters["Interrupted attempts"]) == (1, 1)
    assert run.parts() == ["a\t\n"]


def test_word_count_is_exact_with_a_node_killed_halfway(run: Command) -> None:
    expected = write_text(run.folder / "in", 5000)
    # The first maps wait until each worker has one, and the second half waits for the kill.
    mapper = f"""gate=killed; [ $mapreduce_task_partition -lt 5 ] && gate=joined
        until [ -e {run.folder}/$gate ]; do sleep 0.1; done; {WORDS}"""
    flags = "-split-size=42KiB -numReduceTasks=3 -speculative=false"
    run.start(*RAW, *flags.split(), "-mapper", mapper, "-combiner", SUM, "-reducer", SUM)
    run.wait_for("workers 3")
    assert len({alloc["NodeName"] for alloc in run.cluster.allocs(run.job_id)}) == 3
    (run.folder / "joined").touch()
    run.wait_for("map 5/10")
    kill_node(run.cluster, "client-2")
    (run.folder / "killed").touch()
    counters = run.counters()
    assert counts_in("".join(run.parts())) == expected
    assert [bool(part) for part in run.parts()] == [True] * 3
    assert counters["text"] == {"lines": 5000}
    assert counters["MapReduce"]["Lost map outputs"] >= 1
    assert counters["MapReduce"]["Reduce input records"] <= 10 * len(expected)
