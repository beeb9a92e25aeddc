"""The effect of each setting about resources, observed on a real agent. Expected values follow Nomad 1.11.3."""

import os
import subprocess
import time
import urllib.error
from pathlib import Path

import pytest

from tests.fields.real_agent import job, real_agent, shell

pytestmark = pytest.mark.real_time

CORES = sorted(os.sched_getaffinity(0))
TASK_MHZ = 1000 * (len(CORES) - 1) - 100
SCHEDULER = "server.default_scheduler_config"
SETTINGS = {
    "client.cpu_total_compute": 1000 * len(CORES),
    "client.reserved.cpu": 100,
    "client.reserved.cores": str(CORES[0]),
    "client.memory_total_mb": 1000,
    "client.reserved.memory": 200,
    "client.disk_total_mb": 5000,
    "client.reserved.disk": 1000,
    "client.reserved.reserved_ports": "31990",
    "client.min_dynamic_port": 25001,
    "client.max_dynamic_port": 25002,
    "client.host_network[private].cidr": "127.0.0.0/8",
    "client.host_network[private].reserved_ports": "31991",
    "client.host_network[local].interface": "lo",
    "client.network_speed": 77,
    "client.node_max_allocs": 3,
    "client.node_class": "small",
    "client.max_kill_timeout": "1s",
    "client.device[acme/fpga/one].ids": ["a", "b"],
    "server.job_default_priority": 70,
    "server.job_max_priority": 150,
    "server.job_max_count": 10,
    f"{SCHEDULER}.scheduler_algorithm": "spread",
    f"{SCHEDULER}.preemption_config.service_scheduler_enabled": True,
    f"{SCHEDULER}.preemption_config.batch_scheduler_enabled": True,
    f"{SCHEDULER}.preemption_config.sysbatch_scheduler_enabled": True,
    f"{SCHEDULER}.preemption_config.system_scheduler_enabled": False,
}
BURSTING = job("bursting", task={"Resources": {"MemoryMaxMB": 256}})


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    assert len(CORES) > 1, "these tests need two CPUs"
    with real_agent(tmp_path_factory.mktemp("agent"), SETTINGS) as started:
        yield started


def needing(**resources):
    return {"task": {"Resources": resources}}


def with_ports(**network):
    return {"group": {"Networks": [network]}}


def cores_of_a_task(agent):
    """Return the cores that the kernel allows a task without `cores`."""
    script = "sleep 1; grep Cpus_allowed: /proc/self/status"
    with agent.running(job("affinity", Type="batch", task=shell(script))) as alloc:
        path = f"/v1/client/fs/cat/{alloc['ID']}?path=alloc/logs/task.stdout.0"
        mask = agent.soon(lambda: agent.get(path), "its output").split()[1]
    return [core for core in CORES if int(mask.replace(b",", b""), 16) >> core & 1]


def test_tasks_get_the_cpu_that_is_not_reserved(agent):
    assert agent.fits(**needing(CPU=TASK_MHZ))
    assert not agent.fits(**needing(CPU=TASK_MHZ + 1))
    assert agent.node["Attributes"]["cpu.usablecompute"] == str(TASK_MHZ)


@pytest.mark.needs_root
def test_no_task_runs_on_a_reserved_core(agent):
    assert cores_of_a_task(agent) == CORES[1:]


@pytest.mark.needs_root
def test_tasks_get_only_the_reservable_cores(tmp_path):
    with real_agent(tmp_path, {"client.reservable_cores": str(CORES[-1])}) as agent:
        assert cores_of_a_task(agent) == CORES[-1:]
        assert not agent.fits(**needing(CPU=0, Cores=2))
        with agent.running(job(**needing(CPU=0, Cores=1))) as alloc:
            assert (
                alloc["AllocatedResources"]["Tasks"]["task"]["Cpu"]["ReservedCores"] == CORES[-1:]
            )


def test_tasks_get_the_memory_that_is_not_reserved(agent):
    assert agent.fits(**needing(MemoryMB=800))
    assert not agent.fits(**needing(MemoryMB=801))


def test_tasks_get_the_disk_that_is_not_reserved(agent):
    assert agent.fits(group={"EphemeralDisk": {"SizeMB": 4000}})
    assert not agent.fits(group={"EphemeralDisk": {"SizeMB": 4001}})


def test_tasks_do_not_get_reserved_ports(agent):
    def fits(port, network):
        ports = [{"Label": "web", "Value": port, "HostNetwork": network}]
        return agent.fits(**with_ports(ReservedPorts=ports))

    assert (fits(31990, "default"), fits(31992, "default")) == (False, True)
    assert (fits(31991, "private"), fits(31992, "private")) == (False, True)


def test_a_host_network_has_the_address_of_its_cidr_or_interface(agent):
    ports = [{"Label": name, "HostNetwork": name} for name in ("private", "local")]
    with agent.running(job("networks", **with_ports(DynamicPorts=ports))) as alloc:
        granted = alloc["AllocatedResources"]["Shared"]["Ports"]
    assert [port["HostIP"] for port in granted] == ["127.0.0.1", "127.0.0.1"]


def test_dynamic_ports_come_from_their_range(agent):
    ports = [{"Label": name} for name in "abc"]
    assert not agent.fits(**with_ports(DynamicPorts=ports))
    with agent.running(job("ports", **with_ports(DynamicPorts=ports[:2]))) as alloc:
        granted = alloc["AllocatedResources"]["Shared"]["Ports"]
    assert sorted(port["Value"] for port in granted) == [25001, 25002]


def test_the_node_reports_its_network_speed(agent):
    assert 77 in [network.get("MBits") for network in agent.node["NodeResources"]["Networks"]]


def test_the_node_takes_a_limited_number_of_allocations(agent):
    assert agent.fits(group={"Count": 3})
    assert not agent.fits(group={"Count": 4})


def test_a_constraint_selects_the_node_class(agent):
    rule = {"LTarget": "${node.class}", "Operand": "="}
    assert agent.fits(Constraints=[rule | {"RTarget": "small"}])
    assert not agent.fits(Constraints=[rule | {"RTarget": "large"}])


def test_tasks_get_the_declared_devices(agent):
    assert agent.fits(**needing(Devices=[{"Name": "fpga", "Count": 2}]))
    assert not agent.fits(**needing(Devices=[{"Name": "fpga", "Count": 3}]))


def test_a_task_is_killed_after_the_longest_kill_timeout(agent):
    stubborn = shell("trap '' INT; exec sleep 600") | {"KillTimeout": 20 * 10**9}
    with agent.running(job("stubborn", task=stubborn)):
        pass
    events = agent.allocs("stubborn")[0]["TaskStates"]["task"]["Events"]
    assert [event["KillTimeout"] for event in events if event["Type"] == "Killing"] == [10**9]


def test_a_job_without_a_priority_gets_the_default(agent):
    with agent.running(job("ordinary")) as alloc:
        assert alloc["Job"]["Priority"] == 70


def test_priority_and_count_have_limits(agent):
    def is_valid(**options):
        return not agent.put("/v1/validate/job", {"Job": job(**options)})["Error"]

    assert (is_valid(Priority=150), is_valid(Priority=151)) == (True, False)
    assert (is_valid(group={"Count": 10}), is_valid(group={"Count": 11})) == (True, False)


def test_the_spread_algorithm_gives_an_empty_node_a_high_score(agent):
    with agent.running(job("scored")) as alloc:
        assert alloc["Metrics"]["ScoreMetaData"][0]["Scores"]["binpack"] > 0.9


def test_without_oversubscription_a_task_does_not_get_its_memory_max(tmp_path):
    with real_agent(tmp_path, {f"{SCHEDULER}.memory_oversubscription_enabled": False}) as agent:
        assert "memory_max" in agent.plan(BURSTING)["Warnings"]
        with agent.running(BURSTING) as alloc:
            assert not alloc["AllocatedResources"]["Tasks"]["task"]["Memory"].get("MemoryMaxMB")


def test_a_task_gets_its_memory_max_by_default(agent):
    assert "memory_max" not in agent.plan(BURSTING)["Warnings"]
    with agent.running(BURSTING) as alloc:
        assert alloc["AllocatedResources"]["Tasks"]["task"]["Memory"]["MemoryMaxMB"] == 256


def test_only_the_chosen_job_types_preempt(agent):
    with agent.running(job("filler", Priority=10, **needing(MemoryMB=800))):
        kinds = ("service", "batch", "sysbatch", "system")
        assert [agent.fits(Type=kind, Priority=90) for kind in kinds] == [True, True, True, False]


def test_a_node_takes_only_the_jobs_of_its_pool(tmp_path):
    with real_agent(tmp_path, {"client.node_pool": "small"}) as agent:
        assert not agent.fits()
        assert agent.fits(NodePool="small")


def test_a_node_that_starts_ineligible_takes_work_once_an_operator_allows_it(tmp_path):
    with real_agent(tmp_path, {"client.default_ineligible": True}) as agent:
        assert not agent.fits()
        node_id = agent.node["ID"]
        agent.put(f"/v1/node/{node_id}/eligibility", {"Eligibility": "eligible"})
        # New metadata makes the node register again.
        agent.put("/v1/client/metadata", {"Meta": {"checked": "yes"}}, method="POST")
        agent.until(lambda: "checked" in agent.node["Meta"], "the next registration")
        assert agent.fits()


def test_a_new_cluster_can_reject_jobs(tmp_path):
    with real_agent(tmp_path, {f"{SCHEDULER}.reject_job_registration": True}) as agent:
        with pytest.raises(urllib.error.HTTPError) as rejection:
            agent.put("/v1/jobs", {"Job": job()})
        assert b"job registration is currently disabled" in rejection.value.read()


def test_a_new_cluster_can_start_with_scheduling_paused(tmp_path):
    with real_agent(tmp_path, {f"{SCHEDULER}.pause_eval_broker": True}) as agent:
        evaluation = agent.put("/v1/jobs", {"Job": job()})["EvalID"]
        index = agent.get(f"/v1/evaluation/{evaluation}")["CreateIndex"]
        unchanged = agent.get(f"/v1/evaluation/{evaluation}?index={index}&wait=1s")
        assert unchanged["Status"] == "pending"
        agent.put("/v1/operator/scheduler/configuration", {"PauseEvalBroker": False})
        agent.until(lambda: agent.allocs("job"), "a placement")


def test_a_new_cluster_starts_with_its_autopilot_block(tmp_path):
    block = {
        "cleanup_dead_servers": False,
        "last_contact_threshold": "1s",
        "max_trailing_logs": 9,
        "min_quorum": 3,
        "server_stabilization_time": "30s",
    }
    with real_agent(tmp_path, {f"autopilot.{key}": value for key, value in block.items()}) as agent:
        stored = agent.get("/v1/operator/autopilot/configuration")
        assert {key: stored[key.title().replace("_", "")] for key in block} == block


def test_a_node_that_is_short_of_memory_takes_no_work(tmp_path):
    settings = {"client.pressure.memory": 0.01, "client.pressure.relief": 0}
    with real_agent(tmp_path, settings) as agent:
        assert not agent.fits()


@pytest.fixture
def small_disk(tmp_path):
    """A file system of 100 MiB and 1,000 inodes."""
    path = tmp_path / "disk"
    path.mkdir()
    options = "size=100m,nr_inodes=1000"
    subprocess.run(["mount", "-t", "tmpfs", "-o", options, "tmpfs", path], check=True)
    yield path
    subprocess.run(["umount", "--lazy", path], check=True)


@pytest.mark.needs_root
def test_a_node_with_a_full_disk_takes_no_work_until_it_has_recovered(tmp_path, small_disk):
    settings = {
        "client.alloc_dir": str(small_disk / "alloc"),
        "client.disk_total_mb": 5000,
        "client.pressure.disk": 50,
        "client.pressure.relief": 30,
        "client.pressure.interval": "1s",
    }
    filler = small_disk / "filler"
    with real_agent(tmp_path, settings) as agent:
        filler.write_bytes(bytes(60 << 20))
        agent.soon(lambda: not agent.fits(), "pressure", wait_s=8)
        os.truncate(filler, 30 << 20)
        time.sleep(2.5)  # Nothing may happen, so there is no state to wait for.
        assert not agent.fits()
        filler.unlink()
        agent.soon(agent.fits, "relief", wait_s=6)


@pytest.mark.needs_root
@pytest.mark.parametrize(
    "limit", ["gc_max_allocs", "gc_disk_usage_threshold", "gc_inode_usage_threshold"]
)
def test_a_finished_allocation_is_collected_above_a_limit(tmp_path, small_disk, limit):
    settings = {
        "client.alloc_dir": str(small_disk / "alloc"),
        "client.disk_total_mb": 5000,
        "client.gc_interval": "200ms",
        f"client.{limit}": 1,
    }
    (small_disk / "filler").write_bytes(bytes(5 << 20))
    with real_agent(tmp_path, settings) as agent, agent.running(job("stays")) as kept:
        with agent.running(job("ends", Type="batch", task=shell("true"))) as ended:
            directory = Path(small_disk, "alloc", ended["ID"])
        agent.soon(lambda: not directory.exists(), "garbage collection", wait_s=15)
        assert Path(small_disk, "alloc", kept["ID"]).exists()
