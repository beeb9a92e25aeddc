"""Allocation networks with real CNI plugins, Docker and plain processes.

The agents, Docker and these tests share a private network namespace, so the host's interfaces and rules are unaffected.
Connections come from a second namespace, which acts as a neighboring machine.
"""

import contextlib
import json
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from nomadpy.demo.client import until
from nomadpy.demo.dockerd import Docker, _responds, make_image, start_private
from nomadpy.demo.leftovers import end_processes_of, remove_folder
from tests.support.network_namespaces import Neighbor, own_network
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

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

BRIDGE = f"npt{os.getpid()}"
RESTARTS = {"Attempts": 9, "Interval": 600 * SECOND, "Delay": SECOND // 10, "Mode": "fail"}
HOST, SECOND_HOST = "10.99.0.1", "10.99.0.11"
ADDRESSES = Path("/var/lib/cni/networks") / BRIDGE
NETWORKS = Path("/run/nomadpy/network")


def command(*words: str) -> str:
    """Run a program of this machine; returns its output."""
    return subprocess.run(words, check=True, capture_output=True, text=True, timeout=30).stdout


@pytest.fixture(scope="module")
def neighbor() -> Iterator[Neighbor]:
    """A private network with two addresses, and a neighboring machine."""
    with own_network(), tempfile.TemporaryDirectory(prefix="nomadpy-net-") as directory:
        machine = Neighbor(Path(directory) / "neighbor", "outside", f"{HOST}/24", "10.99.0.2/24")
        command("ip", "address", "add", f"{SECOND_HOST}/24", "dev", "outside")
        yield machine
        machine.close()


@pytest.fixture(scope="module")
def docker(neighbor: Neighbor) -> Iterator[Docker]:
    """A daemon that guards the network with its usual firewall rules."""
    directory = Path(tempfile.mkdtemp(prefix="nomadpy-net-docker-"))
    # A start during dockerd's shutdown can leak the container's mount. Unless the data root is on a shared mount, as under
    # systemd, the next dockerd mounts over it. The leaked mount is then out of reach, and its container cannot be removed.
    data_root = directory / "data"
    data_root.mkdir()
    command("mount", "--bind", "--make-shared", str(data_root), str(data_root))
    daemon = start_private(directory)
    # Docker does this when it enables forwarding itself.
    command("iptables", "-P", "FORWARD", "DROP")
    yield daemon
    daemon.close()
    remove_folder(directory)


@pytest.fixture(scope="module")
def image(docker: Docker) -> str:
    return make_image(docker)


class Cni:
    """The operator's CNI setup: a "lab" network, and a firewall plugin that can be slowed down."""

    def __init__(self, directory: Path) -> None:
        self.networks, self.plugins = directory / "config", directory / "bin"
        self.slow, self.started = directory / "slow", directory / "began"
        for path in (self.networks, self.plugins):
            path.mkdir()
        ipam = {
            "type": "host-local",
            "subnet": "172.30.99.0/24",
            "dataDir": str(directory / "leases"),
        }
        lab = [
            {"type": "ptp", "ipam": ipam},
            {"type": "portmap", "capabilities": {"portMappings": True}},
        ]
        text = json.dumps({"name": "lab", "cniVersion": "0.4.0", "plugins": lab})
        (self.networks / "lab.conflist").write_text(text)
        plugin = self.plugins / "firewall"
        plugin.write_text(
            f'#!/bin/sh\nif [ "$CNI_COMMAND" = ADD ] && [ -e {self.slow} ]; then\n'
            f"  touch {self.started}; sleep 2\nfi\nexec /usr/lib/cni/firewall\n"
        )
        plugin.chmod(0o755)


@pytest.fixture(scope="module")
def cni() -> Iterator[Cni]:
    with tempfile.TemporaryDirectory(prefix="nomadpy-cni-") as directory:
        yield Cni(Path(directory))


@pytest.fixture(scope="module")
def cluster(docker: Docker, cni: Cni) -> Iterator[RealCluster]:
    """Two agents on one machine, which share its bridge."""
    extra = f"""
client {{
  network_interface   = "outside"
  bridge_network_name = "{BRIDGE}"
  cni_path            = "{cni.plugins}"
  cni_config_dir      = "{cni.networks}"
  host_network "second" {{
    cidr = "{SECOND_HOST}/32"
  }}
}}
"""
    with real_cluster(docker, servers=1, clients=2, client_extra=extra) as cluster:
        cluster.open_dynamic_ports()
        yield cluster
    shutil.rmtree(ADDRESSES, ignore_errors=True)


# -- helpers -----------------------------------------------------------------------------------------------


def fetch(
    neighbor: Neighbor, port: int, path: str = "", *, host: str = HOST, seconds: float = 30
) -> str:
    """Wait for the neighbor to get a response from a port on the node."""

    def poll() -> str:
        return try_fetch(neighbor, port, path, host=host)

    return str(until(poll, seconds=seconds, what=f"an answer from {host}:{port}"))


def try_fetch(neighbor: Neighbor, port: int, path: str = "", *, host: str = HOST) -> str:
    """Like `fetch`, but tries once and returns "" if there is no response."""
    url = f"http://{host}:{port}/{path}"
    try:
        return neighbor.run("timeout", "2", "busybox", "wget", "-q", "-O-", url)
    except subprocess.CalledProcessError:
        return ""


def ports(cluster: RealCluster, alloc: Json) -> dict[str, Json]:
    """An allocation's ports by label."""
    allocated = cluster.alloc(alloc["ID"])["AllocatedResources"]["Shared"]["Ports"]
    return {port["Label"]: port for port in allocated}


def address(cluster: RealCluster, alloc: Json) -> str:
    """Return the allocation's address, as reported by the API."""

    def poll() -> str:
        status = cluster.alloc(alloc["ID"])["NetworkStatus"]
        return str(status["Address"]) if status else ""

    return str(until(poll, seconds=10, what="the allocation's address"))


def traces(alloc_id: str, address: str) -> list[str]:
    """Return what remains of an allocation's network on the host."""
    rules = command("iptables-save").splitlines()
    leftovers = [line for line in rules if alloc_id in line or f"{address}/" in line]
    leftovers += [str(p) for p in (NETWORKS / alloc_id, ADDRESSES / address) if p.exists()]
    mounts = Path("/proc/mounts").read_text().splitlines()
    return leftovers + [line for line in mounts if f"{NETWORKS}/{alloc_id}" in line]


def stop_without_traces(cluster: RealCluster, job_spec: Json, *allocs: Json) -> None:
    """Stop a job, and wait until nothing of its networks is left; tasks end a moment before their network."""
    known = [(alloc["ID"], address(cluster, alloc)) for alloc in allocs]
    assert all(traces(*network) for network in known)
    cluster.stop_job(job_spec["ID"])

    def poll() -> list[str]:
        return [line for network in known for line in traces(*network)]

    try:
        until(lambda: not poll(), seconds=15, what="the network to go")
    except TimeoutError:
        assert poll() == []


def web(image: str, *, name: str = "web", **config: Any) -> Json:
    """A container that serves its environment and resolver files."""
    script = """
        cd /tmp; env > env; hostname > hostname; cat /etc/hosts > hosts; cat /etc/resolv.conf > resolv
        echo ready > ready; trap exit TERM; httpd -f -p 80 -h /tmp & wait"""
    return contained(image, script, name=name, Config=config)


def bridge(*dynamic: str, **fields: Any) -> list[Json]:
    """A network block of mode "bridge" whose ports all lead to port 80."""
    return [{"Mode": "bridge", "DynamicPorts": [{"Label": n, "To": 80} for n in dynamic], **fields}]


# -- tests -----------------------------------------------------------------------------------------------------


def test_tasks_of_every_driver_share_a_network_with_a_mapped_port(
    cluster: RealCluster, image: str, neighbor: Neighbor
) -> None:
    client_script = (
        "until busybox wget -q -O- http://127.0.0.1:80/ready; do sleep 0.1; done; sleep 300"
    )
    tasks = (web(image), shell(client_script, name="plain"), isolated(client_script, name="apart"))
    job_spec = job("shared", group(*tasks, Networks=bridge("http")))
    (alloc,) = cluster.run(job_spec)
    # Processes reach the container by the loopback interface that they share.
    for task in ("plain", "apart"):
        cluster.wait_log(alloc, "ready", task=task)
    assert fetch(neighbor, ports(cluster, alloc)["http"]["Value"], "ready") == "ready\n"
    status = cluster.alloc(alloc["ID"])["NetworkStatus"]
    assert (status["InterfaceName"], status["Address"][:7]) == ("eth0", "172.26.")
    stop_without_traces(cluster, job_spec, alloc)
    assert BRIDGE not in command("ip", "-o", "link", "show", "type", "veth")


def test_ports_are_mapped_on_their_host_networks_address(
    cluster: RealCluster, image: str, neighbor: Neighbor
) -> None:
    network = bridge(
        "http", ReservedPorts=[{"Label": "fixed", "Value": 8123, "To": 80, "HostNetwork": "second"}]
    )
    job_spec = job("ports", group(web(image), Networks=network))
    (alloc,) = cluster.run(job_spec)
    allocated = ports(cluster, alloc)
    assert (allocated["fixed"]["HostIP"], allocated["http"]["HostIP"]) == (SECOND_HOST, HOST)
    env = fetch(neighbor, 8123, "env", host=SECOND_HOST).splitlines()
    assert try_fetch(neighbor, 8123, "env") == ""
    alloc_ip, dynamic = address(cluster, alloc), allocated["http"]["Value"]
    assert {
        "NOMAD_PORT_fixed=80",
        "NOMAD_HOST_PORT_fixed=8123",
        f"NOMAD_ADDR_fixed={SECOND_HOST}:8123",
        "NOMAD_ALLOC_PORT_fixed=80",
        "NOMAD_ALLOC_INTERFACE_fixed=eth0",
        f"NOMAD_ALLOC_IP_fixed={alloc_ip}",
        f"NOMAD_ALLOC_ADDR_fixed={alloc_ip}:80",
        f"NOMAD_HOST_ADDR_http={HOST}:{dynamic}",
    } <= set(env)
    stop_without_traces(cluster, job_spec, alloc)


def test_name_resolution_follows_the_jobs_settings(
    cluster: RealCluster, image: str, neighbor: Neighbor
) -> None:
    dns = {"Servers": ["10.99.0.53"], "Searches": ["lab.example"], "Options": ["ndots:2"]}
    network = bridge("http", DNS=dns, Hostname="web-${NOMAD_ALLOC_INDEX}")
    script = "hostname; cat /etc/hosts /etc/resolv.conf; echo end; sleep 300"
    tasks = (web(image), shell(script, name="plain"), isolated(script, name="apart"))
    job_spec = job("names", group(*tasks, Networks=network))
    (alloc,) = cluster.run(job_spec)
    port, entry = ports(cluster, alloc)["http"]["Value"], f"{address(cluster, alloc)} web-0\n"
    resolv = "search lab.example\nnameserver 10.99.0.53\noptions ndots:2\n"
    assert fetch(neighbor, port, "hostname") == "web-0\n"
    assert fetch(neighbor, port, "hosts").endswith(entry)
    assert fetch(neighbor, port, "resolv") == resolv
    for task in ("plain", "apart"):
        log = cluster.wait_log(alloc, "end", task=task)
        assert log.startswith("web-0\n127.0.0.1 localhost\n")
        assert log.endswith(f"{entry}{resolv}end\n")
    # The machine's own files stay as they are.
    assert "lab.example" not in Path("/etc/resolv.conf").read_text()
    assert cluster.alloc(alloc["ID"])["NetworkStatus"]["DNS"]["Servers"] == ["10.99.0.53"]
    stop_without_traces(cluster, job_spec, alloc)


def test_host_network_containers_use_the_jobs_dns_settings(
    cluster: RealCluster, image: str
) -> None:
    task = contained(image, "cat /etc/resolv.conf; echo end; sleep 300", KillTimeout=SECOND // 10)
    job_spec = job("dns", group(task, Networks=[{"DNS": {"Servers": ["10.99.0.53"]}}]))
    (alloc,) = cluster.run(job_spec)
    assert "nameserver 10.99.0.53\n" in cluster.wait_log(alloc, "end")
    cluster.stop_job("dns")
    until(lambda: not (NETWORKS / alloc["ID"]).exists(), seconds=10, what="its files to go")


def test_a_group_can_use_no_network_or_a_custom_cni_network(
    cluster: RealCluster, image: str, neighbor: Neighbor
) -> None:
    script = "ls /sys/class/net > /dev/null; cat /proc/net/dev | tail -n +3 | cut -d: -f1; echo end; sleep 300"
    no_network = job("alone", group(shell(script), Networks=[{"Mode": "none"}]))
    (alloc,) = cluster.run(no_network)
    assert cluster.wait_log(alloc, "end").split() == ["lo", "end"]
    cluster.stop_job("alone")

    job_spec = job("lab", group(web(image), Networks=bridge("http", Mode="cni/lab")))
    (alloc,) = cluster.run(job_spec)
    assert address(cluster, alloc).startswith("172.30.99.")
    # This network has no firewall plugin, so Docker's rules apply. The node itself can connect.
    port = ports(cluster, alloc)["http"]["Value"]
    assert command("busybox", "wget", "-q", "-O-", f"http://{address(cluster, alloc)}/ready")
    assert str(port) in command("iptables-save", "-t", "nat")
    stop_without_traces(cluster, job_spec, alloc)


def test_nodes_offer_only_working_networks_and_other_jobs_wait(cluster: RealCluster) -> None:
    api = cluster.any_api
    for known in api.get("/v1/nodes"):
        node = api.get(f"/v1/node/{known['ID']}")
        assert node["Attributes"]["plugins.cni.version.bridge"]
        modes = [network["Mode"] for network in node["NodeResources"]["NodeNetworks"]]
        assert modes[:2] == ["bridge", "cni/lab"]
        assert node["HostNetworks"]["second"]["CIDR"] == f"{SECOND_HOST}/32"
    job_spec = job("waits", group(shell("sleep 300"), Networks=[{"Mode": "cni/other"}]))
    api.put("/v1/jobs", {"Job": job_spec})
    until(lambda: "missing network" in cluster.explain("waits"), seconds=10, what="an explanation")
    cluster.stop_job("waits")


def test_two_agents_share_the_bridge_and_leave_each_other_alone(
    cluster: RealCluster, image: str, neighbor: Neighbor
) -> None:
    jobs = [
        job(
            f"on-{daemon.name}",
            group(web(image), Networks=bridge("http")),
            Constraints=[on_node(daemon.name)],
        )
        for daemon in cluster.clients
    ]
    first, second = (cluster.run(job_spec)[0] for job_spec in jobs)
    assert address(cluster, first) != address(cluster, second)
    port = ports(cluster, second)["http"]["Value"]
    assert fetch(neighbor, port, "ready")
    stop_without_traces(cluster, jobs[0], first)
    assert fetch(neighbor, port, "ready")
    stop_without_traces(cluster, jobs[1], second)


def test_a_network_outlives_its_agent_and_lost_rules_are_added_again(
    cluster: RealCluster, image: str, neighbor: Neighbor
) -> None:
    job_spec = job("outlives", group(web(image), Networks=bridge("http")))
    (alloc,) = cluster.run(job_spec)
    before, port = address(cluster, alloc), ports(cluster, alloc)["http"]["Value"]
    agent = cluster.daemon(alloc["NodeName"])
    agent.kill()
    assert fetch(neighbor, port, "ready")
    command("iptables", "-F", "FORWARD")
    command("iptables", "-F", "CNI-FORWARD")
    command("iptables", "-t", "nat", "-F")
    assert try_fetch(neighbor, port, "ready") == ""
    agent.start()
    assert fetch(neighbor, port, "ready")
    assert address(cluster, alloc) == before
    assert len(cluster.allocs("outlives")) == 1
    stop_without_traces(cluster, job_spec, alloc)


def test_an_agent_killed_in_the_middle_of_a_setup_leaves_nothing(
    cluster: RealCluster, image: str, cni: Cni, neighbor: Neighbor
) -> None:
    agent = cluster.clients[0]
    job_spec = job(
        "halfway",
        group(web(image), Networks=bridge("http")),
        Constraints=[on_node(agent.name)],
    )
    cni.slow.touch()
    cluster.any_api.put("/v1/jobs", {"Job": job_spec})
    until(cni.started.exists, seconds=20, what="the plugin to begin")
    agent.kill()
    cni.slow.unlink()
    assert len(leases()) == 1
    agent.start()
    (alloc,) = cluster.wait_allocs("halfway", "running", 1)
    assert fetch(neighbor, ports(cluster, alloc)["http"]["Value"], "ready")
    assert leases() == [address(cluster, alloc)]
    stop_without_traces(cluster, job_spec, alloc)


def leases() -> list[str]:
    """The addresses that are taken on the bridge."""
    return [path.name for path in ADDRESSES.iterdir() if path.name[0].isdigit()]


def test_tasks_get_a_new_network_after_a_reboot(
    cluster: RealCluster, image: str, neighbor: Neighbor
) -> None:
    plain = shell("echo begins; sleep 300", name="plain")
    job_spec = job(
        "reboot", group(web(image), plain, Networks=bridge("http"), RestartPolicy=RESTARTS)
    )
    (alloc,) = cluster.run(job_spec)
    port, agent = ports(cluster, alloc)["http"]["Value"], cluster.daemon(alloc["NodeName"])
    assert fetch(neighbor, port, "ready")
    agent.kill()
    # A reboot removes processes, namespaces, interfaces, rules and the files in /run.
    with contextlib.closing(cluster.docker.client()) as client:  # type: ignore[union-attr]
        for container in client.containers.list():
            container.kill()
    end_processes_of(agent.folder)
    command("umount", str(NETWORKS / alloc["ID"] / "netns"))
    shutil.rmtree(NETWORKS / alloc["ID"])
    command("ip", "link", "delete", BRIDGE)
    for table in ("filter", "nat"):
        command("iptables", "-t", table, "-F")
    agent.start()
    assert fetch(neighbor, port, "ready", seconds=120)  # This includes the agent's start.
    until(
        lambda: cluster.logs(alloc, task="plain").count("begins") == 2, seconds=20, what="a restart"
    )
    assert len(leases()) == 1
    stop_without_traces(cluster, job_spec, alloc)


def test_tasks_rejoin_their_network_after_a_docker_restart(
    cluster: RealCluster, docker: Docker, image: str, neighbor: Neighbor, tmp_path: Path
) -> None:
    job_spec = job("daemon", group(web(image), Networks=bridge("http"), RestartPolicy=RESTARTS))
    (alloc,) = cluster.run(job_spec)
    before, port = address(cluster, alloc), ports(cluster, alloc)["http"]["Value"]
    assert fetch(neighbor, port, "ready")
    log = tmp_path / "dockerd.log"
    restart(docker, log)
    try:
        assert fetch(neighbor, port, "ready", seconds=90)
    except TimeoutError as error:
        (state,) = cluster.alloc(alloc["ID"])["TaskStates"].values()
        events = [event["DisplayMessage"] for event in state["Events"]]
        pytest.fail(f"{error}\nTask events: {events}\ndockerd: {log.read_text()[-3000:]}")
    assert address(cluster, alloc) == before
    stop_without_traces(cluster, job_spec, alloc)


def restart(docker: Docker, log: Path) -> None:
    """Stop the daemon and its containers, start it again, and wait until it responds."""
    process = docker._process
    assert process is not None
    docker.close()
    with log.open("wb") as output:
        docker._process = subprocess.Popen(
            process.args, stdout=output, stderr=output, start_new_session=True
        )
    until(lambda: _responds(docker.endpoint), seconds=120, what="dockerd to restart", every_s=0.2)
