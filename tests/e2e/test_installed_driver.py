"""The example package from docs/reference/drivers.md, installed alongside a real agent."""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from nomadpy.demo.client import until
from tests.support.real_cluster import Json, RealCluster, group, job, real_cluster, shell

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

SAMPLE = Path(__file__).parents[2] / "docs/plugins/task_driver"
CONFIGURATION = 'plugin "countdown" {\n  config {\n    pause_s = 0.1\n  }\n}\n'
BROKEN = "[nomadpy.drivers]\nbroken = nomadpy_broken:Driver\n"


@pytest.fixture(scope="module")
def packages(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with the example and with a package that cannot be imported."""
    directory = tmp_path_factory.mktemp("packages")
    source, target = directory / "source", directory / "installed"
    shutil.copytree(SAMPLE, source)
    uv = shutil.which("uv", path=f"{Path(sys.executable).parent}:{os.environ['PATH']}")
    assert uv is not None, "these tests install a package with uv, which ./run installs"
    command = [uv, "pip", "install", "-q", "--no-deps", "--target", str(target), str(source)]
    subprocess.run(command, check=True, timeout=60)
    (target / "nomadpy_broken.py").write_text("raise OSError('no hardware here')\n")
    dist_info = target / "nomadpy_broken-1.0.dist-info"
    dist_info.mkdir()
    (dist_info / "METADATA").write_text(
        "Metadata-Version: 2.1\nName: nomadpy-broken\nVersion: 1.0\n"
    )
    (dist_info / "entry_points.txt").write_text(BROKEN)
    return target


@pytest.fixture(scope="module")
def cluster(packages: Path) -> Iterator[RealCluster]:
    """One server and one client that find these packages."""
    before = os.environ.get("PYTHONPATH")
    os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, (str(packages), before)))
    try:
        with real_cluster(servers=1, clients=1, client_extra=CONFIGURATION) as running:
            yield running
    finally:
        if before is None:
            del os.environ["PYTHONPATH"]
        else:
            os.environ["PYTHONPATH"] = before


def countdown(start: int) -> Json:
    """A task of the example's driver."""
    return {**shell(""), "Driver": "countdown", "Config": {"from": start}}


def test_a_job_runs_with_a_driver_of_another_package(cluster: RealCluster) -> None:
    job_spec = job("launch", group(countdown(5)), kind="batch")
    cluster.any_api.put("/v1/jobs", {"Job": job_spec})
    (alloc,) = cluster.wait_allocs("launch", "complete", 1)
    assert cluster.logs(alloc).split() == ["5", "4", "3", "2", "1"]
    (alloc,) = cluster.run(job("long", group(countdown(5000))))
    agent = cluster.clients[0]
    agent.kill()
    agent.start()
    cluster.wait_nodes(1)
    until(lambda: "task recovered" in agent.log_text(), seconds=15, what="the task to be found")
    cluster.stop_job("long")


def test_a_driver_that_breaks_at_import_is_shown_with_the_reason(cluster: RealCluster) -> None:
    (stub,) = cluster.any_api.get("/v1/nodes")
    drivers = cluster.any_api.get(f"/v1/node/{stub['ID']}")["Drivers"]
    assert drivers["countdown"]["Healthy"]
    assert not drivers["broken"]["Detected"]
    assert "no hardware here" in drivers["broken"]["HealthDescription"]
    assert drivers["raw_exec"]["Healthy"]
