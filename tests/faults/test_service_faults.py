"""Faults on services change what real connections experience on two hosts, and leave nothing behind."""

import contextlib
import os
import select
import signal
import socket
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest

from nomadpy import sdk
from nomadpy.agent.namespace_sockets import socket_in
from nomadpy.api_client import faults
from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError
from tests.support.lan_hosts import lan
from tests.support.real_cluster import SECOND, group, job, on_node, shell
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

MARKER = f"fault-test-{os.getpid()}-"
LAN = ""
"""The network namespace of the test itself."""
RESTARTS = {"Attempts": 100, "Delay": SECOND // 10, "Interval": 600 * SECOND, "Mode": "delay"}


def site(name, node, *services, mode="bridge", count=1):
    task = shell(
        "cd $NOMAD_TASK_DIR; echo ok > index.html; head -c 2000000 /dev/zero > large; "
        f"exec busybox httpd -f -p $NOMAD_PORT_http -r {MARKER}$NOMAD_ALLOC_ID"
    )
    port = {"Label": "http", "To": 8080 if mode == "bridge" else 0}
    fields = {
        "Networks": [{"Mode": mode, "DynamicPorts": [port]}],
        "Services": [{"Name": name, "PortLabel": "http", **service} for service in services],
        "RestartPolicy": RESTARTS,
    }
    return job(name, group(task, count=count, **fields), Constraints=[on_node(node)])


@pytest.fixture(scope="module")
def hosts():
    with lan() as add_host:
        first, second = add_host("h1", 11), add_host("h2", 12)
        for host in (first, second):
            host.configure('client { options = { "driver.allowlist" = "raw_exec" } }\n')
        first.init("-raw-exec")
        api = first.api()
        settings = {"AllowUnencrypted": True, "CIDR": "10.204.0.0/16"}
        api.put("/v1/network/configuration", api.get("/v1/network/configuration") | settings)
        second.join(first, "-node", "h2", "-raw-exec")
        wait(lambda: sum(bool(n["Backend"]) for n in api.get("/v1/network/status")["Nodes"]) == 2)
        upstreams = [{"DestinationName": "db-mesh", "LocalBindPort": 7003}]
        for spec in (
            site(
                "db",
                "h2",
                {"Proxy": {"Port": 7001}},
                {"Name": "db-public", "Proxy": {"Port": 7002, "Publish": True}},
                {"Name": "db-mesh", "Connect": {"SidecarService": {}}},
                {"Name": "db-site", "Ingress": {"HostNames": ["db.test"], "Redirect": False}},
            ),
            site("web", "h1", {"Connect": {"SidecarService": {"Proxy": {"Upstreams": upstreams}}}}),
            site("cache", "h1", {}, count=2),
            site("bare", "h1", {}, mode="host"),
        ):
            api.put("/v1/jobs", {"Job": spec})
        ca = str(next(first.config_dir.glob("nomad*-ca.pem")))
        address = f"https://{first.address}:4646"
        with (
            sdk.Client(address, token=first.admin_token(), ca_cert=ca) as nomad,
            contextlib.closing(Client(nomad.settings)) as client,
        ):
            yield SimpleNamespace(h1=first, h2=second, api=api, sdk=nomad, client=client)
        for stub in api.get("/v1/jobs"):
            api.delete(f"/v1/job/{stub['ID']}")
        wait(lambda: all(a["ClientStatus"] != "running" for a in api.get("/v1/allocations")))


@pytest.fixture
def cluster(hosts):
    """Every path works before and after each test."""
    wait(lambda: not broken(paths(hosts)), "all paths to work")
    yield hosts
    for fault in faults.active(hosts.client):
        faults.stop(hosts.client, fault.id)
    for host in (hosts.h1, hosts.h2):
        assert not injectors(host)
        assert not list(host.data_dir.glob("faults/*"))
    for name in ("web", "db", "cache", "bare"):
        assert not has_rules(replica(hosts, name))
    wait(lambda: not broken(paths(hosts)), "all paths to work again")


def replica(cluster, name, index=0):
    def find():
        for stub in cluster.h1.running(name):
            if stub["Name"].endswith(f"[{index}]"):
                for process in psutil.process_iter(["cmdline"]):
                    if MARKER + stub["ID"] in (process.info["cmdline"] or ()):
                        return cluster.api.get(f"/v1/allocation/{stub['ID']}"), process.pid
        return None

    alloc, pid = wait(find, f"{name} to run")
    (port,) = alloc["AllocatedResources"]["Shared"]["Ports"]
    address = (alloc.get("NetworkStatus") or {}).get("Address", "")
    return SimpleNamespace(
        id=alloc["ID"],
        pid=pid,
        network=f"/proc/{pid}/ns/net",
        direct=(address, 8080),
        host_port=(port["HostIP"], port["Value"]),
        gateway=address.rpartition(".")[0] + ".1",
    )


def lookup(caller, name):
    labels = f"{name}.default.virtual.nomad.".encode().split(b".")
    question = b"".join(bytes([len(label)]) + label for label in labels) + b"\0\1\0\1"
    with socket_in(caller.network, socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.settimeout(5)
        sock.connect((caller.gateway, 53))
        sock.send(b"\0\1\1\0\0\1" + bytes(6) + question)
        address = socket.inet_ntoa(sock.recv(512)[-4:])
    return address if address.startswith("10.") else None


def paths(cluster):
    web, db, cache = (replica(cluster, name) for name in ("web", "db", "cache"))
    return {
        "web-db direct": (web.network, db.direct),
        "web-db virtual": (web.network, (wait(lambda: lookup(web, "db")), 8080)),
        "web-db host port": (web.network, db.host_port),
        "web-db proxy": (web.network, (web.gateway, 7001)),
        "web-db published": (web.network, (cluster.h2.address, 7002)),
        "web-db upstream": (web.network, ("127.0.0.1", 7003)),
        "cache-db": (cache.network, db.direct),
        "outside-db published": (LAN, (cluster.h2.address, 7002)),
        "outside-db ingress": (LAN, (cluster.h1.address, 80)),
        "web-cache0": (web.network, cache.direct),
        "web-cache1": (web.network, replica(cluster, "cache", 1).direct),
        "web-bare": (web.network, replica(cluster, "bare").host_port),
        "db loopback": (db.network, ("127.0.0.1", 8080)),
    }


def connect(network, address, timeout_s=2.0):
    sock = socket_in(network, socket.AF_INET, socket.SOCK_STREAM)
    sock.settimeout(timeout_s)
    try:
        sock.connect(address)
    except OSError:
        sock.close()
        raise
    return sock


def get(sock, path="/"):
    sock.sendall(f"GET {path} HTTP/1.0\r\nHost: db.test\r\n\r\n".encode())
    with sock.makefile("rb") as response:
        return response.read().partition(b"\r\n\r\n")[2]


def latency_s(route, timeout_s=2.0):
    """Return None if the request fails."""
    started = time.monotonic()
    with contextlib.suppress(OSError), connect(*route, timeout_s) as sock:
        if get(sock) == b"ok\n":
            return time.monotonic() - started
    return None


def latencies(routes, timeout_s=2.0):
    with ThreadPoolExecutor(len(routes)) as pool:
        results = pool.map(lambda route: latency_s(route, timeout_s), routes.values())
        return dict(zip(routes, results, strict=True))


def broken(routes):
    return {name for name, seconds in latencies(routes).items() if seconds is None}


def named(routes, *parts):
    return {name for name in routes if any(part in name for part in parts)}


def start(cluster, text, seconds=200):
    return faults.start(cluster.client, faults.parse(text, seconds * SECOND))


def has_rules(target):
    command = ["nsenter", f"--net={target.network}", "iptables-save"]
    return "nomadpy-fault" in subprocess.check_output(command, text=True)


def injectors(host):
    found = []
    for child in psutil.Process(host.agent_pid()).children():
        with contextlib.suppress(psutil.Error):
            if any(word.endswith(("alloc_network", "freezer.py")) for word in child.cmdline()):
                found.append(child)
    return found


@pytest.mark.parametrize(
    ("text", "affected"),
    [
        ("cut=db", ("-db", "loopback")),
        ("reset=web/db", ("web-db",)),
        ("freeze=cache#1", ("-cache1",)),
        ("cut=web/db:8080", ("web-db",)),
        *(
            pytest.param(*case, marks=pytest.mark.long)
            for case in (
                ("reset=db", ("-db", "loopback")),
                ("loss=100%:db", ("-db", "loopback")),
                ("cut=web/db", ("web-db",)),
                ("cut=db:8080", ("-db", "loopback")),
                ("reset=db:8080", ("-db", "loopback")),
                ("cut-to=db", ("-db", "loopback")),
                ("cut-from=db", ("-db", "loopback")),
                ("cut=web/bare", ("-bare",)),
                ("cut=web", ("web-",)),
                ("cut=cache#1", ("-cache1",)),
                ("freeze=bare", ("-bare",)),
            )
        ),
    ],
)
def test_a_fault_breaks_exactly_the_paths_to_its_target(cluster, text, affected):
    routes = paths(cluster)
    fault = start(cluster, text)
    assert broken(routes) == named(routes, *affected)
    ended = faults.stop(cluster.client, fault.id)
    assert (ended.ended, ended.errors, len(ended.allocations)) == (True, (), 1)
    assert ended.effect.count > 0
    assert faults.stop(cluster.client, fault.id) == ended


@pytest.mark.parametrize("text", ["cut=db:9", "reset=web/db:9", "cut=web:8080"])
def test_a_fault_on_a_port_spares_other_ports_and_the_services_own_calls(cluster, text):
    routes = paths(cluster)
    assert start(cluster, text).target == text.partition("=")[2]
    assert not broken(routes)


@pytest.mark.parametrize("target", ["db", "web/db", "db:7000"])
@pytest.mark.parametrize(("kind", "arrives"), [("cut-to", "at web"), ("cut-from", "at db")])
def test_a_one_way_cut_drops_only_one_direction(cluster, kind, target, arrives):
    web, db = replica(cluster, "web"), replica(cluster, "db")
    with (
        socket_in(web.network, socket.AF_INET, socket.SOCK_DGRAM) as at_web,
        socket_in(db.network, socket.AF_INET, socket.SOCK_DGRAM) as at_db,
    ):
        at_web.bind((web.direct[0], 0))
        at_db.bind((db.direct[0], 7000))
        fault = start(cluster, f"{kind}={target}")
        at_web.sendto(b"at db", at_db.getsockname())
        at_db.sendto(b"at web", at_web.getsockname())
        wait(lambda: faults.status(cluster.client, fault.id).effect.count)
        readable, _, _ = select.select([at_web, at_db], [], [], 20)
        assert [sock.recv(100).decode() for sock in readable] == [arrives]


def test_a_kill_with_a_duration_keeps_the_tasks_down_and_costs_one_restart(cluster):
    def state():
        (task,) = cluster.api.get(f"/v1/allocation/{alloc_id}")["TaskStates"].values()
        return task

    alloc_id, route = replica(cluster, "db").id, paths(cluster)["web-db direct"]
    restarts = state()["Restarts"]
    spec = faults.held_down(cluster.client, faults.parse("kill=db", 2 * SECOND), pytest.fail)
    fault = faults.start(cluster.client, spec)
    # The restart delay is 100 ms.
    while time.time_ns() < fault.end_time - SECOND // 2:
        assert latency_s(route, 0.1) is None
        time.sleep(0.1)
    wait(lambda: faults.status(cluster.client, fault.id).ended and latency_s(route))
    assert wait(lambda: state()["State"] == "running" and state())["Restarts"] == restarts + 1


def test_slow_delays_every_path_and_open_connections_without_losing_data(cluster):
    routes = paths(cluster)
    with (
        connect(*routes["web-db direct"], 30) as opened,
        cluster.sdk.fault("slow", "db", amount="200ms") as fault,
    ):
        measured = latencies({name: routes[name] for name in named(routes, "-db")}, 20)
        assert {name for name, seconds in measured.items() if (seconds or 0) < 0.2} == set()
        started = time.monotonic()
        assert get(opened, "/large") == bytes(2_000_000)
        assert time.monotonic() - started > 0.2
    assert fault.status().effect.unit == "packets delayed"


def test_reset_ends_an_idle_connection_and_refuses_new_ones(cluster):
    route = paths(cluster)["web-cache0"]
    cache = replica(cluster, "cache")
    with connect(*route, 20) as idle, connect(cache.network, ("127.0.0.1", 8080)) as internal:
        start(cluster, "reset=cache")
        with pytest.raises(ConnectionResetError):
            idle.recv(1)
        with pytest.raises(ConnectionRefusedError):
            connect(*route, 20)
        assert get(internal) == b"ok\n"


def test_dns_fails_all_of_a_jobs_lookups_or_those_of_one_name(cluster):
    web, cache = replica(cluster, "web"), replica(cluster, "cache")
    with cluster.sdk.fault("dns", "db", caller="web") as fault:
        with pytest.raises(ConnectionRefusedError):
            lookup(web, "db")
        assert lookup(web, "cache")
        assert lookup(cache, "db")
    assert str(fault.status().effect) == "1 lookup rejected"
    with cluster.sdk.fault("dns", "web"), pytest.raises(ConnectionRefusedError):
        lookup(web, "cache")


def test_the_sdk_fails_a_block_that_tested_nothing_and_undoes_the_fault_after_an_error(cluster):
    with (
        pytest.raises(sdk.IneffectiveFaultError, match="0 lookups"),
        cluster.sdk.fault("dns", "web"),
    ):
        pass
    with (
        pytest.raises(sdk.IneffectiveFaultError, match="ended before the block"),
        cluster.sdk.fault("freeze", "bare", limit=timedelta(seconds=1)) as fault,
    ):
        wait(lambda: fault.status().ended)
    with pytest.raises(KeyError), cluster.sdk.fault("cut", "web"):
        raise KeyError
    assert faults.active(cluster.client) == []


def test_the_hosts_network_is_never_a_target(cluster):
    for text in ("cut=bare", "dns=bare", "slow=1s:bare/db"):
        with pytest.raises(ApiError, match="shares the network of its host"):
            start(cluster, text)


@pytest.mark.long
def test_faults_on_two_links_end_independently(cluster):
    routes = paths(cluster)
    first, _ = start(cluster, "slow=10s:web/db"), start(cluster, "reset=web/cache")
    with pytest.raises(ApiError, match="already active"):
        start(cluster, "cut=web/db")
    assert broken(routes) == named(routes, "web-db", "web-cache")
    faults.stop(cluster.client, first.id)
    assert broken(routes) == named(routes, "web-cache")


@pytest.mark.long
@pytest.mark.parametrize("text", ["cut=cache#1", "freeze=cache#1", "cut=web/cache"])
def test_a_fault_outlasts_a_restart_and_a_replacement(cluster, text):
    web, fault = replica(cluster, "web"), start(cluster, text)

    def await_successor(previous):
        wait(lambda: not Path(previous.network).exists(), "the task to exit")
        if fault.fault == "freeze":
            count = previous.frozen + 1
            wait(lambda: faults.status(cluster.client, fault.id).effect.count == count)
        successor = replica(cluster, "cache", 1)

        def hangs():
            with contextlib.suppress(ConnectionError):
                try:
                    with connect(web.network, successor.direct) as sock:
                        get(sock)
                except TimeoutError:
                    return True
            return False

        wait(hangs, "the fault to apply again")
        return successor

    old = replica(cluster, "cache", 1)
    old.frozen = 1
    cluster.api.put(f"/v1/client/allocation/{old.id}/restart", {})
    restarted = await_successor(old)
    restarted.frozen = 2
    cluster.api.put(f"/v1/allocation/{old.id}/stop", {})
    assert await_successor(restarted).id != old.id
    assert faults.stop(cluster.client, fault.id).errors == ()


@pytest.mark.parametrize("kind", ["reset", "freeze"])
def test_a_killed_injector_leaves_nothing_behind_and_is_reported(cluster, kind):
    route, fault = paths(cluster)["cache-db"], start(cluster, f"{kind}=db")
    (injector,) = injectors(cluster.h2)
    injector.kill()
    wait(lambda: latency_s(route) and not has_rules(replica(cluster, "db")))
    (error,) = faults.stop(cluster.client, fault.id).errors
    assert "exited early: signal 9" in error


@pytest.mark.long
@pytest.mark.parametrize("kind", ["reset", "freeze"])
@pytest.mark.parametrize("with_injector", [False, True])
def test_a_killed_agent_leaves_nothing_behind(cluster, kind, with_injector):
    db, route = replica(cluster, "db"), paths(cluster)["cache-db"]
    fault = start(cluster, f"{kind}=db")
    (injector,) = injectors(cluster.h2)
    if with_injector:
        os.kill(cluster.h2.agent_pid(), signal.SIGSTOP)
        injector.kill()
    cluster.h2.stop(signal.SIGKILL)
    try:
        if kind == "reset" or not with_injector:
            wait(lambda: latency_s(route) and (with_injector or not has_rules(db)))
    finally:
        cluster.h2.start()
    wait(lambda: "agent restarted" in str(faults.status(cluster.client, fault.id).errors))
    wait(lambda: latency_s(route) is None, "the fault to resume")


def test_commands_start_list_and_stop_service_faults(cluster):
    cli, before = cluster.h1.cli, replica(cluster, "cache", 1)
    assert "Effect: 1 task killed" in cli(
        "operator", "fault", "-wait", f"kill=cache#{before.id[:8]}"
    )
    assert replica(cluster, "cache", 1).pid != before.pid
    cli("operator", "fault", "-for", "3m", "slow=5ms:web/db")
    assert "web/db" in cli("operator", "fault", "list")
    assert "web/db: slow was stopped" in cli("operator", "fault", "stop", "-all")


@pytest.mark.long
def test_the_cluster_setting_allows_node_faults_which_report_their_effect(cluster):
    cli = cluster.h1.cli
    with pytest.raises(AssertionError, match=r"cluster set chaos\.node_faults=true"):
        cli("operator", "fault", "partition=h2")
    cli("cluster", "set", "chaos.node_faults=true")
    for text in (
        "partition=h2",
        "pause-agent=h2",
        "kill-agent=h2",
        "clock-skew=5s:h1",
        "cpu-pressure=1:h2",
        "memory-pressure=1MiB:h2",
        "kill-task=cache",
    ):
        output = cli("operator", "fault", "-wait", "-for", "3s", text)
        assert int(output.partition("Effect: ")[2].split()[0]) > 0, output
        wait(lambda: cluster.api.get("/v1/client/stats", node_id=cluster.h1.node("h2")["ID"]))
    silences = cluster.api.get("/v1/alerts/silences", namespace="*")
    assert ("fault", "host/h2") in {(row["Kind"], row["Subject"]) for row in silences}
