"""Imported files run: a server, two agents and a Docker daemon in a network namespace of their own."""

import json
import os
import shlex
import shutil
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path

import pytest

from nomadpy.cli.main import main
from nomadpy.demo.client import until
from nomadpy.demo.dockerd import IMAGE, Docker, make_image
from nomadpy.importers.target import Cluster
from tests.support.docker_daemon import PrivateDocker
from tests.support.import_samples import DIRECTORY, SAMPLES, imported, text_of
from tests.support.network_namespaces import ip, own_network
from tests.support.real_cluster import Json, RealCluster, group, job, real_cluster, shell

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

BRIDGE = f"npi{os.getpid()}"
ALWAYS = (
    "compose/shop.yaml",
    "kubernetes/chart.yaml",
    "kubernetes/secrets.yaml",
    "aurora/sequence.aurora",
)
Cli = Callable[..., str]


@pytest.fixture(scope="module")
def cluster() -> Iterator[RealCluster]:
    extra = f'client {{\n  network_interface = "outside"\n  bridge_network_name = "{BRIDGE}"\n}}\n'
    with own_network(), ExitStack() as cleanup:
        ip("link", "add", "outside", "type", "veth", "peer", "name", "beyond")
        ip("address", "add", "10.99.0.1/24", "dev", "outside")
        ip("link", "set", "beyond", "up")
        ip("link", "set", "outside", "up")
        cleanup.callback(shutil.rmtree, Path("/var/lib/cni/networks") / BRIDGE, ignore_errors=True)
        serve = [
            "busybox",
            "httpd",
            "-f",
            "-p",
            "127.0.0.1:18765",
            "-h",
            str(DIRECTORY / "compose"),
        ]
        cleanup.callback(cleanup.enter_context(subprocess.Popen(serve)).kill)
        daemon = PrivateDocker()
        cleanup.callback(daemon.remove)
        daemon.start()
        docker = Docker(daemon.endpoint)
        make_image(docker)
        yield cleanup.enter_context(real_cluster(docker, servers=1, clients=2, client_extra=extra))


@pytest.fixture
def cli(
    cluster: RealCluster, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> Iterator[Cli]:
    """Runs a command, checks its exit code and returns what it printed. No job outlives the test."""
    for name, value in cluster.environment(cluster.servers[0]).items():
        monkeypatch.setenv(name, value)

    def run(*words: object, status: int = 0) -> str:
        code = main([str(word) for word in words])
        output = "".join(capsys.readouterr())
        assert code == status, output
        assert "s3cret" not in output
        return output

    yield run
    for stub in cluster.any_api.get("/v1/jobs", namespace="*"):
        run("job", "stop", "-purge", "-detach", f"-namespace={stub['Namespace']}", stub["ID"])


def allocations(cli: Cli, stack: str) -> list[Json]:
    allocs = json.loads(cli("stack", "ps", "-namespace=*", "-json", stack))
    return [alloc for alloc in allocs if alloc["DesiredStatus"] == "run"]


def wait_for_lines(cluster: RealCluster, cli: Cli, stack: str, lines: list[str]) -> None:
    """Wait until the tasks have printed these lines, and each allocation is healthy or complete."""

    def printed(kind: str) -> list[str]:
        logs = (
            f"*/data/alloc/{alloc['ID']}/alloc/logs/*.{kind}.0" for alloc in allocations(cli, stack)
        )
        return [
            line
            for pattern in logs
            for file in cluster.folder.glob(pattern)
            for line in file.read_text().splitlines()
        ]

    def done() -> bool:
        return not Counter(lines) - Counter(printed("stdout")) and all(
            alloc["ClientStatus"] == "complete" or (alloc["DeploymentStatus"] or {}).get("Healthy")
            for alloc in allocations(cli, stack)
        )

    try:
        until(done, seconds=120, what=f"{lines}", every_s=0.4)
    except TimeoutError:
        jobs = "\n".join(cluster.explain(stub["ID"]) for stub in cluster.any_api.get("/v1/jobs"))
        pytest.fail(f"{printed('stdout')[-9:]} {printed('stderr')[-9:]}\n{jobs}")


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(sample, marks=() if sample in ALWAYS else pytest.mark.long)
        for sample in SAMPLES
    ],
)
def test_a_sample_runs(cluster: RealCluster, cli: Cli, name: str) -> None:
    expected = SAMPLES[name]
    words = [
        "import",
        "-apply",
        "-detach",
        "-name=sample",
        name.partition("/")[0],
        DIRECTORY / name,
    ]
    offline = imported(name.partition("/")[0], text_of(name), options={"cluster": Cluster(False)})
    words += [f"-accept={finding.name}" for finding in offline.report if finding.stops]
    if "t0ken" in expected.prints[0]:
        advice = cli(*words, status=1).splitlines()[-1]
        assert cli("stack", "ls") == "No stacks\n"
        cli(*advice.replace("@FILE", "t0ken").split()[1:])
    assert "Warning" not in cli(*words)
    for stub in cluster.any_api.get("/v1/jobs"):
        if stub["Periodic"]:
            cli("job", "periodic", "force", "-detach", stub["ID"])
    wait_for_lines(cluster, cli, "sample", expected.prints)
    if expected.port:
        wget = ["busybox", "wget", "-q", "-O-", f"http://10.99.0.1:{expected.port}/"]
        assert subprocess.check_output(wget, text=True, timeout=40).strip() == expected.prints[0]
    cli("stack", "rm", "-namespace=*", "sample")
    assert cluster.any_api.get("/v1/jobs", namespace="*") == []
    assert [
        variable for variable in cluster.any_api.get("/v1/vars") if variable["Path"].count("/") > 2
    ] == []


@pytest.mark.long
def test_a_repeat_launches_its_graph_the_configured_number_of_times(
    cluster: RealCluster, cli: Cli, tmp_path: Path
) -> None:
    start = int(time.time()) + 10
    schedule = f"R3/{datetime.fromtimestamp(start, UTC).isoformat()}/PT4S"
    jobs = [
        {"name": "tick", "schedule": schedule, "command": "echo tick", "concurrent": True},
        {"name": "tock", "parents": ["tick"], "command": "echo tock"},
    ]
    (tmp_path / "clock.json").write_text(json.dumps(jobs))
    cli("import", "-apply", "chronos", tmp_path / "clock.json")
    wait_for_lines(cluster, cli, "clock", ["tick", "tock"] * 3)
    assert "none (no future launches)" in cli("job", "status", "tick")
    states = {
        (alloc["JobID"], alloc["TaskGroup"]): alloc["TaskStates"]
        for alloc in allocations(cli, "clock")
    }
    assert len(states) == 6
    for launch in (f"tick/periodic-{start + 4 * at}" for at in range(3)):
        assert (
            states[launch, "tick"]["tick"]["FinishedAt"]
            < states[launch, "tock"]["tock"]["StartedAt"]
        )


def compose_file(directory: Path, service: str, text: str, replicas: int = 1) -> Path:
    spec = {
        "image": IMAGE,
        "init": True,
        "command": ["sh", "-c", "cat /word >> /data/all; echo $$(cat /data/all); exec sleep 600"],
        "ports": ["18090:80"],
        "volumes": ["data:/data"],
        "configs": ["word"],
        "deploy": {"replicas": replicas},
    }
    document = {
        "services": {service: spec},
        "volumes": {"data": None},
        "configs": {"word": {"content": text}},
    }
    (directory / "compose.yaml").write_text(json.dumps(document))
    return directory / "compose.yaml"


@pytest.mark.long
def test_a_stack_is_updated_and_pruned_and_keeps_its_data(
    cluster: RealCluster, cli: Cli, tmp_path: Path
) -> None:
    cli("stack", "deploy", "-c", compose_file(tmp_path, "a", "1"), "kept")
    (first,) = allocations(cli, "kept")
    cli("stack", "deploy", "-c", tmp_path / "compose.yaml", "kept")
    assert [(alloc["ID"], alloc["JobVersion"]) for alloc in allocations(cli, "kept")] == [
        (first["ID"], 0)
    ]
    cli("stack", "deploy", "-c", compose_file(tmp_path, "a", "2"), "kept")
    wait_for_lines(cluster, cli, "kept", ["12"])
    cli("stack", "deploy", "--prune", "-c", compose_file(tmp_path, "b", "3"), "kept")
    wait_for_lines(cluster, cli, "kept", ["123"])
    assert cli("stack", "ls").split()[4:7] == ["kept", "default", "kept-b"]


@pytest.mark.long
def test_a_kubernetes_upgrade_keeps_its_data_and_a_rollback_restores_its_secret(
    cluster: RealCluster, cli: Cli, tmp_path: Path
) -> None:
    def apply(password: str, *flags: str, status: int = 0) -> str:
        container = {
            "name": "c",
            "image": IMAGE,
            "command": ["sh", "-c", "printf $WORD >> /db/all; echo $(cat /db/all); exec sleep 600"],
            "env": [
                {"name": "WORD", "valueFrom": {"secretKeyRef": {"name": "s", "key": "password"}}}
            ],
            "volumeMounts": [{"name": "data", "mountPath": "/db", "subPath": "db"}],
        }
        spec = {
            "template": {"spec": {"terminationGracePeriodSeconds": 1, "containers": [container]}},
            "volumeClaimTemplates": [{"metadata": {"name": "data"}}],
        }
        objects = [
            {"kind": "Secret", "metadata": {"name": "s"}, "stringData": {"password": password}},
            {"kind": "StatefulSet", "metadata": {"name": "db"}, "spec": spec},
        ]
        (tmp_path / "db.json").write_text(json.dumps(objects))
        return cli("import", "-apply", *flags, "k8s", tmp_path / "db.json", status=status)

    apply("a", "-strict")
    assert "s__password: blocker: its value changes" in apply("b", status=1)
    apply("b", "-accept=s__password")
    wait_for_lines(cluster, cli, "db", ["ab"])
    cli("stack", "rollback", "db")
    wait_for_lines(cluster, cli, "db", ["aba"])


def test_a_pod_with_an_unchanged_template_keeps_running(
    cluster: RealCluster, cli: Cli, tmp_path: Path
) -> None:
    def apply(chart: str, setting: str, *flags: str, status: int = 0) -> str:
        container = {
            "name": "c",
            "image": IMAGE,
            "command": ["sh", "-c", "[ $NAME = $(hostname) ] && echo named; exec sleep 600"],
            "env": [{"name": "NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}],
            "envFrom": [{"configMapRef": {"name": "m"}}],
            "volumeMounts": [{"name": "work", "mountPath": "/work"}],
        }
        volumes = [{"name": "work", "emptyDir": {}}]
        pod = {"terminationGracePeriodSeconds": 1, "containers": [container], "volumes": volumes}
        metadata = {"name": "keeper", "labels": {"chart": chart}}
        objects = [
            {"kind": "ConfigMap", "metadata": {"name": "m"}, "data": {"SETTING": setting}},
            {"kind": "Deployment", "metadata": metadata, "spec": {"template": {"spec": pod}}},
        ]
        (tmp_path / "keeper.json").write_text(json.dumps(objects))
        return cli("import", "-apply", *flags, "k8s", tmp_path / "keeper.json", status=status)

    apply("1", "a")
    wait_for_lines(cluster, cli, "keeper", ["named"])
    apply("2", "a")
    assert "-accept keeper.emptyDir" in apply("2", "b", status=1)
    assert [row["JobVersion"] for row in allocations(cli, "keeper")] == [0]
    apply("2", "b", "-accept=keeper.emptyDir")
    assert [row["JobVersion"] for row in allocations(cli, "keeper")] == [1]


@pytest.mark.long
def test_an_import_waits_for_helm_hooks_and_fails_with_them(cli: Cli, tmp_path: Path) -> None:
    def workload(kind: str, name: str, script: str, **metadata: Json) -> Json:
        container = {"name": "c", "image": IMAGE, "command": ["sh", "-c", script]}
        pod = {"terminationGracePeriodSeconds": 1, "containers": [container]}
        spec = {"template": {"spec": pod}} | ({"backoffLimit": 0} if kind == "Job" else {})
        return {"kind": kind, "metadata": {"name": name, **metadata}, "spec": spec}

    def apply(version: int, *, status: int) -> list[int]:
        hook = {"helm.sh/hook": "pre-install,pre-upgrade"}
        objects = [
            workload("Deployment", "app", f"echo {version}; exec sleep 600"),
            workload("Job", "migrate", f"sleep 2; exit {status}", annotations=hook),
        ]
        (tmp_path / "hooks.json").write_text(json.dumps(objects))
        cli("import", "-apply", "k8s", tmp_path / "hooks.json", status=status)
        running = (row for row in allocations(cli, "hooks") if row["ClientStatus"] == "running")
        return [row["JobVersion"] for row in running]

    assert apply(1, status=0) == [0]
    assert apply(2, status=1) == [0]


@pytest.mark.long
def test_a_container_that_shares_processes_restarts_with_the_first(
    cluster: RealCluster, cli: Cli, tmp_path: Path
) -> None:
    scripts = {"first": "sleep 4", "second": "echo joined; exec sleep 600"}
    containers = [
        {"name": name, "image": IMAGE, "command": ["sh", "-c", script]}
        for name, script in scripts.items()
    ]
    spec = {"shareProcessNamespace": True, "containers": containers}
    (tmp_path / "pair.json").write_text(
        json.dumps({"kind": "Pod", "metadata": {"name": "pair"}, "spec": spec})
    )
    cli("import", "-apply", "-detach", "k8s", tmp_path / "pair.json")

    def has_rejoined() -> bool:
        logs = cluster.folder.glob("*/data/alloc/*/alloc/logs/second.stdout.0")
        return any(log.read_text().count("joined") > 2 for log in logs)

    until(has_rejoined, seconds=120, what="three starts in one allocation", every_s=0.5)


def test_a_stack_that_is_rejected_changes_nothing(
    cluster: RealCluster, cli: Cli, tmp_path: Path
) -> None:
    file = compose_file(tmp_path, "a", "1", replicas=0)
    cli("stack", "deploy", "-detach", "-c", file, "first")
    assert "port 18090" in cli("stack", "deploy", "-c", file, "second", status=1)
    cluster.any_api.put("/v1/jobs", {"Job": job("second-a", group(shell("true"), count=0))})
    assert "belongs to no stack" in cli("stack", "deploy", "-c", file, "second", status=1)
    assert "second" not in cli("volume", "status") + cli("stack", "ls")
    assert "not found in this namespace" in cli("stack", "rm", "first", "second", status=1)
    assert "first-a" in cli("stack", "ps", "first")
    assert "published: 18090" in cli("export", "compose", "first-a")


@pytest.mark.long
def test_the_printed_commands_run_the_generated_files(
    cluster: RealCluster, cli: Cli, tmp_path: Path
) -> None:
    name = "kubernetes/secrets.yaml"
    text = (DIRECTORY / name).read_text().replace("dumps", "written")
    (tmp_path / "secrets.yaml").write_text(text)
    output = cli(
        "import", "-namespace=own", "-out", tmp_path / "my jobs", "k8s", tmp_path / "secrets.yaml"
    )
    for line in output.splitlines():
        if line.startswith("  nomadpy "):
            cli(*shlex.split(line)[1:])
    wait_for_lines(cluster, cli, "secrets", SAMPLES[name].prints)


def test_a_volume_is_not_created_outside_its_jobs_node_pool(
    cluster: RealCluster, cli: Cli, tmp_path: Path
) -> None:
    cluster.any_api.put("/v1/node/pool/empty", {"Name": "empty"})
    cluster.any_api.put(
        "/v1/namespace/far", {"Name": "far", "NodePoolConfiguration": {"Default": "empty"}}
    )
    file = tmp_path / "compose.yaml"
    file.write_text("services: {a: {image: i, volumes: ['v:/v']}}\nvolumes: {v: {}}")
    output = cli("import", "-apply", "-detach", "-namespace=far", "compose", file, status=1)
    assert 'its node pool is "default", not "empty"' in output
