"""Patroni, unmodified, fails over a three-node PostgreSQL cluster that runs as a job and keeps its state in the built-in Consul."""

import json
import os
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

from nomadpy.demo.client import until
from tests.support.consul.agents import ConsulClient
from tests.support.network_namespaces import ip, own_network
from tests.support.partners import python_partner
from tests.support.real_cluster import processes_in, real_cluster

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

BRIDGE, NODE = f"npp{os.getpid()}", "10.99.0.1"
CLIENT = f"""
client {{
  network_interface   = "outside"
  bridge_network_name = "{BRIDGE}"
}}
consul {{
  builtin = true
}}
"""
# The job has no token, and ACLs are on: each allocation is identified by its network.
JOB = """
job "postgres" {
  group "db" {
    count = 3
    network {
      mode = "bridge"
      port "sql" { to = 5432 }
      port "api" { to = 8008 }
    }
    restart {
      delay = "30s"
    }
    task "patroni" {
      driver = "raw_exec"
      user   = "postgres"
      config {
        command = "PATRONI"
        args    = ["local/patroni.yml"]
      }
      resources {
        cpu    = 50
        memory = 512
      }
      template {
        destination = "local/patroni.yml"
        data        = <<EOT
scope: shop
name: pg{{ env "NOMAD_ALLOC_INDEX" }}
consul:
  host: {{ env "attr.unique.network.ip-address" }}:8500
restapi:
  listen: 0.0.0.0:8008
  connect_address: {{ env "NOMAD_ALLOC_ADDR_api" }}
bootstrap:
  dcs: {ttl: 20, loop_wait: 2, retry_timeout: 5, synchronous_mode: true}
  initdb: [no-sync]
postgresql:
  listen: 0.0.0.0:5432
  connect_address: {{ env "NOMAD_ALLOC_ADDR_sql" }}
  data_dir: {{ env "NOMAD_ALLOC_DIR" }}/data/postgres
  bin_dir: BIN_DIR
  pgpass: {{ env "NOMAD_TASK_DIR" }}/pgpass
  basebackup: {checkpoint: fast}
  parameters: {unix_socket_directories: "", shared_buffers: 16MB}
  pg_hba: [host all all all trust, host replication all all trust]
  authentication:
    superuser: {username: postgres}
    replication: {username: replicator, password: replicator}
watchdog: {mode: "off"}
EOT
      }
    }
  }
}
"""


@pytest.fixture
def cluster():
    with own_network():
        ip("link", "add", "outside", "type", "veth", "peer", "name", "unused")
        ip("address", "add", f"{NODE}/24", "dev", "outside")
        for device in ("outside", "unused"):
            ip("link", "set", device, "up")
        with real_cluster(servers=3, clients=1, client_extra=CLIENT, acl=True) as running:
            running.folder.chmod(0o711)
            yield running
    shutil.rmtree(Path("/var/lib/cni/networks") / BRIDGE, ignore_errors=True)


def test_a_replica_takes_over_from_a_killed_primary_and_keeps_its_rows(cluster):
    binaries = max(Path("/usr/lib/postgresql").glob("*/bin"))
    patroni = python_partner("patroni", "patroni[consul,psycopg2-binary]==4.1.5")
    source = JOB.replace("PATRONI", str(patroni)).replace("BIN_DIR", str(binaries))
    cluster.run(cluster.any_api.put("/v1/jobs/parse", {"JobHCL": source}), count=3)
    allocs = {f"pg{alloc['Name'][-2]}": alloc for alloc in cluster.allocs("postgres")}
    consul, token = ConsulClient(8500), {"X-Consul-Token": cluster.token}

    def key(name):
        return consul.get(f"/v1/kv/service/shop/{name}?raw", headers=token).text

    def sql(member, statement):
        address = cluster.alloc(allocs[member]["ID"])["NetworkStatus"]["Address"]
        command = [binaries / "psql", "-Atq", "-h", address, "-U", "postgres", "-c", statement]
        return subprocess.run(command, capture_output=True, text=True, timeout=60).stdout.strip()

    def wait_for(what, condition):
        try:
            return until(condition, seconds=240, what=what, every_s=0.5)
        except TimeoutError:
            for name, alloc in allocs.items():
                print(name, cluster.logs(alloc, task="patroni", kind="stderr")[-3000:])
            raise

    def is_replicated():
        states = (
            "select string_agg(sync_state, ' ' order by sync_state) from pg_stat_replication "
            "where state = 'streaming'"
        )
        primary = key("leader")
        is_streaming = primary and sql(primary, states) == "async sync"
        return is_streaming and json.loads(key("sync")).get("sync_standby")

    wait_for("a primary with two replicas", is_replicated)
    first = key("leader")
    sql(first, "create table orders (id int); insert into orders values (1)")

    # Losing the Raft leader must not cost the primary its lock.
    session = consul.get("/v1/kv/service/shop/leader", headers=token).json[0]["Session"]
    cluster.wait_leader().kill()
    cluster.wait_leader(seconds=60)
    wait_for("the lock", lambda: key("leader") == first)
    assert consul.get("/v1/kv/service/shop/leader", headers=token).json[0]["Session"] == session

    snapshot = cluster.folder / "first-primary.snap"
    cluster.command(cluster.wait_leader(), "operator", "snapshot", "save", str(snapshot))

    for pid in processes_in({allocs[first]["ID"]}):
        os.kill(pid, signal.SIGKILL)
    second = wait_for("a new primary", lambda: {key("leader")} & (allocs.keys() - {first})).pop()
    wait_for("its promotion", lambda: sql(second, "select pg_is_in_recovery()") == "f")
    sql(second, "insert into orders values (2)")
    for member in allocs:
        wait_for(f"both rows on {member}", lambda m=member: sql(m, "table orders") == "1\n2")
    assert sql(first, "select pg_is_in_recovery()") == "t"

    # The snapshot names the first primary, which is now a replica.
    wait_for("a primary with two replicas", is_replicated)
    timeline = "select timeline_id, pg_postmaster_start_time() from pg_control_checkpoint()"
    sql(second, "checkpoint")
    before = sql(second, timeline)
    cluster.command(cluster.wait_leader(), "operator", "snapshot", "restore", str(snapshot))
    assert key("leader") == second
    wait_for("Patroni to repair its record", lambda: json.loads(key("sync"))["leader"] == second)
    wait_for("a primary with two replicas", is_replicated)
    sql(second, "insert into orders values (3); checkpoint")
    for member in allocs:
        wait_for(f"all rows on {member}", lambda m=member: sql(m, "table orders") == "1\n2\n3")
    assert sql(second, timeline) == before
