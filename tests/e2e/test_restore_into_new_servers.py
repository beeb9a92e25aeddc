"""All servers and their disks are lost. New servers restore the snapshot, and tasks keep running."""

import os
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from nomadpy.demo.client import ApiError, until
from tests.support.real_cluster import RealCluster, group, job, shell

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

ACL = "acl {\n  enabled = true\n}\n"


@pytest.fixture
def cluster() -> Iterator[RealCluster]:
    running = RealCluster(
        Path(tempfile.mkdtemp(prefix="nomadpy-restore-")),
        None,
        clients=1,
        server_extra=ACL,
        client_extra=ACL,
    )
    try:
        running.prepare()
        running.start()
        running.wait_leader()
        yield running
    finally:
        running.remove()


def bootstrap(cluster: RealCluster) -> str:
    """The secret of the first management token."""

    def poll() -> str | None:
        try:
            return str(cluster.any_api.put("/v1/acl/bootstrap", None)["SecretID"])
        except ApiError:
            return None

    cluster.token = ""
    secret: str = until(poll, seconds=30, what="a cluster that is bootstrapped")
    return secret


def test_tokens_variables_and_keys_come_back_and_tasks_keep_their_processes(
    cluster: RealCluster, tmp_path: Path
) -> None:
    first = cluster.token = bootstrap(cluster)
    cluster.wait_nodes(1)
    api = cluster.any_api
    rules = 'namespace "default" { capabilities = ["list-jobs", "read-job", "read-logs"] }'
    api.put("/v1/acl/policy/reader", {"Name": "reader", "Rules": rules})
    reader = api.put("/v1/acl/token", {"Type": "client", "Policies": ["reader"]})["SecretID"]
    api.put("/v1/var/shop/till", {"Items": {"pin": "1234"}})
    keys = api.get("/.well-known/jwks.json")
    (alloc,) = cluster.run(job("counter", group(shell("echo pid $$; exec sleep 600"))))
    pid = int(cluster.wait_log(alloc, "\n").split()[1])
    saved = str(tmp_path / "cluster.snap")
    cluster.command(cluster.servers[0], "operator", "snapshot", "save", saved)

    for server in cluster.servers:
        server.kill()
        shutil.rmtree(server.folder / "data")
        server.start()
    cluster.token = bootstrap(cluster)
    node = cluster.clients[0]
    until(
        lambda: "is running tasks from another cluster" in node.log_text(),
        seconds=60,
        what="the agent's second registration",
    )
    os.kill(pid, 0)
    assert cluster.any_api.get("/v1/nodes") == []
    cluster.command(cluster.servers[1], "operator", "snapshot", "restore", saved)

    cluster.token = first
    cluster.wait_nodes(1, seconds=60)
    api = cluster.any_api
    assert api.get("/v1/var/shop/till")["Items"] == {"pin": "1234"}
    assert api.get("/.well-known/jwks.json") == keys
    (restored,) = cluster.wait_allocs("counter", "running", 1)
    assert restored["ID"] == alloc["ID"]
    os.kill(pid, 0)
    cluster.token = reader
    assert cluster.wait_log(alloc, "\n").split() == ["pid", str(pid)]
    with pytest.raises(ApiError, match="Permission denied"):
        cluster.any_api.put("/v1/jobs", {"Job": job("mine", group(shell("true")))})
