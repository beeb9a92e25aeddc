"""The jobs of docs/spark with a real Spark, which `./run test-long` installs; and the scaler's rule without one."""

import importlib.util
import re
import runpy
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from nomadpy.demo.client import until
from tests.support.real_cluster import Json, RealCluster, real_cluster
from tests.support.word_counts import LOOPBACK, counts_in, kill_node, write_text

FILES = Path(__file__).parents[2] / "docs" / "spark"
SECRET = "a-secret-that-no-log-may-show"
TIMEOUT_S = 900
# Eight JVMs start on one machine; without the optimizing compiler they take much less CPU.
QUICK_JAVA = 'env {\nJAVA_TOOL_OPTIONS = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC"'
# The first partitions wait until each executor has one, and the second half waits for the kill.
GATE = """
import os, time
def gate(index, lines):
    while not os.path.exists("/gates/joined" if index < 6 else "/gates/killed"):
        time.sleep(0.2)
    return lines
"""
HEARTBEATS = 'server {\n  min_heartbeat_ttl = "5s"\n  heartbeat_grace = "10s"\n}\n'


@pytest.mark.parametrize(
    ("applications", "cores_used", "count"),
    [(0, "00", 0), (1, "", 1), (1, "1", 2), (1, "1000", 2), (2, "1111", 6), (1, "00010", 4)],
)
def test_the_scaler_keeps_spare_workers_and_stops_no_busy_one(
    applications: int, cores_used: str, count: int
) -> None:
    workers = [
        {"host": "node", "port": index, "state": "ALIVE", "coresused": int(used)}
        for index, used in enumerate(cores_used)
    ]
    services = [{"Address": "node", "Port": n, "Tags": [str(n)]} for n in range(len(workers))]
    wanted_count = runpy.run_path(str(FILES / "scaler.py"))["wanted_count"]
    assert wanted_count({"activeapps": [{}] * applications, "workers": workers}, services) == count


@pytest.fixture
def gates():
    """A directory in /run, where running tasks see new files. Other directories of `chroot_env` are overlays."""
    with tempfile.TemporaryDirectory(dir="/run") as path:
        Path(path).chmod(0o755)
        yield Path(path)


@pytest.fixture
def cluster(tmp_path: Path, gates: Path) -> Iterator[RealCluster]:
    """Three nodes whose isolated tasks see Spark as /spark and `tmp_path` as /data, with both jobs registered."""
    pyspark_spec = importlib.util.find_spec("pyspark")
    assert pyspark_spec is not None, "PySpark is missing: `./run test-long` installs it"
    tmp_path.chmod(0o755)
    for file in filter(Path.is_file, FILES.iterdir()):
        (tmp_path / file.name).write_text(file.read_text().replace("env {", QUICK_JAVA))
    seen = {path: path for path in ("/bin", "/etc", "/lib", "/lib64", "/usr")}
    seen |= {
        str(Path(pyspark_spec.origin).parent): "/spark",
        str(tmp_path): "/data",
        str(gates): "/gates",
    }
    lines = "".join(f'"{source}" = "{target}"\n' for source, target in seen.items())
    client = f"{LOOPBACK}client {{\nchroot_env {{\n{lines}}}\n}}\n"
    with real_cluster(servers=1, acl=True, server_extra=HEARTBEATS, client_extra=client) as running:
        run = "job run -detach -var spark_home=/spark"
        for line, last in [
            ("var put nomad/jobs/spark", f"secret={SECRET}"),
            ("var put nomad/jobs/spark-submit", f"secret={SECRET}"),
            (
                "acl policy apply -namespace default -job spark -group master -task scaler spark-scaler",
                FILES / "scaler.policy.hcl",
            ),
            (f"{run} -var max_workers=3 -var idle_seconds=10", tmp_path / "cluster.hcl"),
            (run, tmp_path / "submit.hcl"),
        ]:
            running.command(running.servers[0], *line.split(), str(last))
        yield running
        print(running.explain("spark"))
        for log in running.folder.glob("client-*/data/alloc/*/alloc/logs/*.stderr.0"):
            print(log.name, log.read_text()[-1500:])


def dispatch(cluster: RealCluster, *words: str) -> Json:
    """Submit the word count, and return the allocation of its driver."""
    printed = cluster.command(
        cluster.servers[0], "job", "dispatch", "-detach", "spark-submit", *words
    )
    child = re.findall(r"spark-submit/dispatch-[\w-]+", printed)[0]
    return cluster.wait_allocs(child, "running", 1, seconds=TIMEOUT_S)[0]


def running_in(cluster: RealCluster, group: str) -> list[Json]:
    return [
        alloc for alloc in cluster.allocs("spark", status="running") if alloc["TaskGroup"] == group
    ]


@pytest.mark.long
@pytest.mark.real_time
def test_word_count_is_exact_with_a_node_killed_halfway(
    cluster: RealCluster, tmp_path: Path, gates: Path
) -> None:
    expected = write_text(tmp_path / "text", 50_000)
    program = tmp_path / "wordcount.py"
    gated = program.read_text().replace(".flatMap", ".mapPartitionsWithIndex(gate).flatMap")
    program.write_text(GATE + gated)
    driver = dispatch(cluster, "-meta=args=/data/text 12", str(program))
    spared = {alloc["NodeName"] for alloc in (driver, *running_in(cluster, "master"))}

    def log() -> str:
        return cluster.logs(driver, task="driver", kind="stderr")

    until(
        lambda: log().count("Starting task") >= 3, seconds=TIMEOUT_S, what="3 executors", every_s=1
    )
    (gates / "joined").touch()
    until(lambda: "(6/12)" in log(), seconds=TIMEOUT_S, what="half of the maps", every_s=1)
    kill_node(cluster, min({alloc["NodeName"] for alloc in running_in(cluster, "worker")} - spared))
    (gates / "killed").touch()
    cluster.wait_allocs(driver["JobID"], "complete", 1, seconds=TIMEOUT_S)
    assert counts_in(cluster.logs(driver, task="driver")) == expected
    assert "Lost executor" in log()
    assert len(re.findall(r"Finished task \S+ in stage 0", log())) > 12
    until(
        lambda: not running_in(cluster, "worker"), seconds=TIMEOUT_S, what="no workers", every_s=1
    )
    events = cluster.any_api.get("/v1/job/spark/scale")["TaskGroups"]["worker"]["Events"]
    counts = [event["Count"] for event in reversed(events)]
    assert (counts[:3], counts[-1]) == ([1, 2, 3], 0)
    logs = [path.read_bytes() for path in cluster.folder.glob("client-*/data/**/*stderr*")]
    assert len(logs) > 5
    assert not any(SECRET.encode() in text for text in logs)


@pytest.mark.long
@pytest.mark.real_time
def test_an_application_starts_again_when_the_master_moves(
    cluster: RealCluster, tmp_path: Path
) -> None:
    expected = write_text(tmp_path / "text", 100)
    meta = ("app=/data/wordcount.py", "args=/data/te* 2", "options=--total-executor-cores 1")
    driver = dispatch(cluster, *(f"-meta={entry}" for entry in meta))
    until(lambda: running_in(cluster, "worker"), seconds=TIMEOUT_S, what="a worker", every_s=0.3)
    (master,) = running_in(cluster, "master")
    cluster.any_api.put(f"/v1/allocation/{master['ID']}/stop")
    (last,) = cluster.wait_allocs(driver["JobID"], "complete", 1, seconds=TIMEOUT_S)
    # A first run that was stopped in the middle has left its traceback in the same log.
    rows = re.findall(r"^\S+\t\d+$", cluster.logs(last, task="driver"), re.MULTILINE)
    assert counts_in("\n".join(rows)) == expected
    assert last["ID"] != driver["ID"] or last["TaskStates"]["driver"]["Restarts"]
