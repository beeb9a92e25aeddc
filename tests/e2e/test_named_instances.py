"""Three members of a database keep their names and their data, whatever happens to their nodes."""

import contextlib
import os
import signal
import time
import urllib.request
from collections.abc import Iterator
from typing import Any

import dns.message
import dns.query
import dns.rdatatype
import pytest

from nomadpy.demo.client import until
from nomadpy.demo.cluster import free_ports
from tests.support.real_cluster import (
    SECOND,
    Json,
    RealCluster,
    group,
    job,
    processes_in,
    real_cluster,
    shell,
)

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

MEMBERS = 3
# A member writes its identity only if its volume is empty.
SERVE = """cd $NOMAD_TASK_DIR/../data; test -e name || echo "member $NOMAD_ALLOC_INDEX of $BORN" > name
exec python3 -m http.server $NOMAD_PORT_db"""


@pytest.fixture(scope="module")
def name_server() -> int:
    return int(free_ports(1)[0])


@pytest.fixture(scope="module")
def cluster(name_server: int) -> Iterator[RealCluster]:
    """Three clients. The first one's proxy process serves DNS."""
    extra = f'client {{\n  options {{\n    "dns.addresses" = "127.0.0.1:{name_server}"\n  }}\n}}\n'
    with real_cluster(servers=1, clients=MEMBERS, client_extra=extra) as running:
        for node in running.any_api.get("/v1/nodes"):
            capability = {
                "AccessMode": "single-node-writer",
                "AttachmentMode": "file-system",
            }
            volume = {
                "Name": "db",
                "PluginID": "mkdir",
                "NodeID": node["ID"],
                "RequestedCapabilities": [capability],
            }
            running.any_api.put("/v1/volume/host/create", {"Volume": volume})
        yield running


def database(generation: str) -> Json:
    check = {"Type": "http", "Path": "/name", "Interval": SECOND, "Timeout": SECOND}
    mount = {"Volume": "v", "Destination": "data"}
    return job(
        "db",
        group(
            shell(SERVE, Env={"BORN": generation}, VolumeMounts=[mount]),
            count=MEMBERS,
            Networks=[{"DynamicPorts": [{"Label": "db"}]}],
            Services=[{"Name": "db", "PortLabel": "db", "Checks": [check]}],
            Volumes={"v": {"Name": "v", "Type": "host", "Source": "db", "Sticky": True}},
            Update={"MinHealthyTime": SECOND // 2, "HealthCheck": "checks", "MaxParallel": 1},
            Constraints=[{"Operand": "distinct_hosts", "RTarget": "true"}],
        ),
    )


def read_by_name(server: int, index: int) -> str:
    """Resolve the member with this index as a database client would, and return the identity that it reports."""
    question = dns.message.make_query(f"{index}.db.service.nomad", "SRV")
    response = dns.query.udp(question, "127.0.0.1", timeout=5, port=server)
    records: list[Any] = [
        record for rows in response.answer for record in rows if record.rdtype == dns.rdatatype.SRV
    ]
    if len(records) != 1:
        return f"{len(records)} answers"
    with urllib.request.urlopen(f"http://127.0.0.1:{records[0].port}/name", timeout=5) as page:
        return str(page.read().decode().strip())


def assert_all_present(server: int, event: str) -> None:
    expected = [f"member {index} of the first day" for index in range(MEMBERS)]
    seen: list[str] = []

    def poll() -> bool:
        with contextlib.suppress(OSError, dns.exception.DNSException):
            seen[:] = [read_by_name(server, index) for index in range(MEMBERS)]
        return seen == expected

    with contextlib.suppress(TimeoutError):
        until(poll, seconds=60, what="the members")
    assert seen == expected, event


def test_members_keep_names_and_data_through_updates_drains_and_reboots(
    cluster: RealCluster, name_server: int
) -> None:
    cluster.run(database("the first day"))
    assert_all_present(name_server, "start")
    cluster.any_api.put("/v1/jobs", {"Job": database("another day")})
    until(
        lambda: cluster.any_api.get("/v1/job/db/deployment")["JobVersion"] == 1,
        seconds=30,
        what="the update",
    )
    until(
        lambda: cluster.any_api.get("/v1/job/db/deployment")["Status"] == "successful",
        seconds=60,
        what="the update to end",
    )
    assert_all_present(name_server, "update")
    drained = cluster.clients[1]
    cluster.command(drained, "node", "drain", "-enable", "-self", "-yes")
    cluster.command(drained, "node", "drain", "-disable", "-self", "-yes")
    assert_all_present(name_server, "drain")
    rebooted = cluster.clients[2]
    on_node_ids = {
        a["ID"] for a in cluster.allocs("db", status="running") if a["NodeName"] == rebooted.name
    }
    rebooted.kill()
    for process in processes_in(on_node_ids):
        with contextlib.suppress(ProcessLookupError):
            os.kill(process, signal.SIGKILL)
    time.sleep(1)
    rebooted.start()
    assert_all_present(name_server, "reboot")
