"""Which instance gets a connection, and which listeners open and close."""

import collections

import msgspec

from nomadpy.agent.proxy.balance import choose, steady
from nomadpy.agent.proxy.controller.local_allocations import (
    guarded_ports,
    resident_of,
    upstream_variables,
)
from nomadpy.agent.proxy.controller.node_proxy import local_table
from nomadpy.agent.proxy.table import (
    Listener,
    Resident,
    Table,
    Upstream,
    caller_at,
    changes,
    listeners,
    may_connect,
    port_here,
)
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.jobs.service import (
    ConsulConnect,
    ConsulProxy,
    ConsulSidecarService,
    ConsulUpstream,
    Service,
    ServiceProxy,
)
from nomadpy.models.nodes.proxy import ProxiedInstance, ProxiedService


def instances(names: str) -> list[ProxiedInstance]:
    return [ProxiedInstance(id=name, address="10.0.0.1", port=80) for name in names]


def service(name: str, port: int, **kwargs: object) -> ProxiedService:
    return ProxiedService(namespace="default", name=name, port=port, **kwargs)  # type: ignore[arg-type]


def chosen(names: str, balance: str, iteration: int, **kwargs: object) -> str:
    instance = choose(instances(names), balance, iteration, {}, **kwargs)  # type: ignore[arg-type]
    return instance.id if instance else ""


def test_round_robin_rotates_through_instances() -> None:
    assert [chosen("abc", "round_robin", iteration) for iteration in range(5)] == [
        "a",
        "b",
        "c",
        "a",
        "b",
    ]


def test_least_connections_breaks_ties_by_round_robin() -> None:
    open_now = {"a": 2, "b": 1, "c": 1}
    counts = collections.Counter(
        instance.id
        for iteration in range(30)
        if (instance := choose(instances("abc"), "least_connections", iteration, open_now))
    )
    assert set(counts) == {"b", "c"}
    assert min(counts.values()) >= 10


def test_each_instance_is_tried_once_and_those_in_backoff_come_last() -> None:
    assert {chosen("abc", "round_robin", iteration, tried={"a"}) for iteration in range(9)} == {
        "b",
        "c",
    }
    assert {
        chosen("abc", "round_robin", iteration, resting={"a", "b"}) for iteration in range(9)
    } == {"c"}
    assert chosen("ab", "round_robin", 0, tried={"b"}, resting={"a"}) == "a"
    assert chosen("ab", "round_robin", 0, tried={"a", "b"}) == ""
    assert chosen("", "least_connections", 7) == ""


def test_a_udp_client_keeps_its_instance_when_others_change() -> None:
    clients = [f"10.0.0.{number} 5353" for number in range(200)]

    def instance_of(names: str, client: str) -> str:
        instance = steady(instances(names), client)
        return instance.id if instance else ""

    before = {client: instance_of("abc", client) for client in clients}
    assert min(collections.Counter(before.values()).values()) > 30
    for client, name in before.items():
        assert instance_of("cb", client) == name or name == "a"
        assert instance_of("abcd", client) in (name, "d")
    assert instance_of("", clients[0]) == ""


def test_a_service_listens_on_local_or_all_addresses() -> None:
    table = Table(
        services=[
            service("web", 80),
            service("open", 443, publish=True),
            service("dns", 80, protocol="udp"),
            service("named", 0, host_names=["x.example"]),
            service("late", 80),
        ],
        addresses=("127.0.0.1", "172.26.64.1"),
    )
    assert listeners(table) == {
        Listener("tcp", "127.0.0.1", 80): ("default", "web"),
        Listener("tcp", "172.26.64.1", 80): ("default", "web"),
        Listener("tcp", "0.0.0.0", 443): ("default", "open"),
        Listener("tcp", "::", 443): ("default", "open"),
        Listener("udp", "127.0.0.1", 80): ("default", "dns"),
        Listener("udp", "172.26.64.1", 80): ("default", "dns"),
    }


def test_a_listener_stays_when_another_service_takes_its_port() -> None:
    before = listeners(Table(services=[service("a", 1), service("b", 2)], addresses=("127.0.0.1",)))
    after = listeners(Table(services=[service("c", 1), service("d", 3)], addresses=("127.0.0.1",)))
    closed, opened = changes(before, after)
    assert [listener.port for listener in closed] == [2]
    assert [listener.port for listener in opened] == [3]
    assert changes(after, after) == ([], [])


WEB = "spiffe://global.nomad/ns/default/job/web/"
PEERS = Listener("tcp", "0.0.0.0", 4649)
SETTINGS = Table(peers=PEERS, web_port=443)


def test_a_rule_matches_complete_job_names() -> None:
    ruled = service("db", 5432, allow=["web", "other/app"], meshed=True)
    table = local_table([ruled], [], "global", SETTINGS)
    assert table.peers == PEERS
    (local,) = table.services
    assert may_connect(local, WEB)
    assert may_connect(local, f"{WEB}group/g/task/t")
    assert may_connect(local, "spiffe://global.nomad/ns/other/job/app/group/g/task/t")
    for outsider in (
        "",
        "spiffe://global.nomad/ns/default/job/web2/group/g/task/t",
        "spiffe://global.nomad/ns/other/job/web/group/g/task/t",
        "spiffe://elsewhere.nomad/ns/default/job/web/group/g/task/t",
    ):
        assert not may_connect(local, outsider)
    assert may_connect(service("open", 80), "")
    assert not may_connect(service("closed", 80, allow=[]), WEB)


def test_a_caller_is_identified_by_its_network() -> None:
    first = Resident(alloc_id="1", identity=WEB, inside="/run/1", addresses=["172.26.64.2"])
    second = Resident(alloc_id="2", identity=WEB, inside="/run/2", addresses=["172.26.64.3"])
    node = Listener("tcp", "172.26.64.1", 80)
    assert caller_at([first, second], node, "172.26.64.3") is second
    assert caller_at([first, second], node, "127.0.0.1") is None
    # Every network has a loopback address, so the listener identifies the caller.
    assert (
        caller_at([first, second], Listener("tcp", "127.0.0.1", 9, "/run/1"), "127.0.0.1") is first
    )


def test_an_allocation_lists_its_upstreams_and_proxy_only_ports() -> None:
    upstream = ConsulUpstream(destination_name="count-api", local_bind_port=8080)
    connect = ConsulConnect(
        sidecar_service=ConsulSidecarService(proxy=ConsulProxy(upstreams=[upstream]))
    )
    services = [
        Service(name="dashboard", port_label="9002", connect=connect),
        Service(name="db", port_label="5432", proxy=ServiceProxy(port=5432, allow=["web"])),
        Service(name="open", port_label="80", proxy=ServiceProxy(port=80)),
    ]
    job = Job(id="web", task_groups=[TaskGroup(name="g", services=services)])
    alloc = Allocation(id="a", namespace="default", job_id="web", task_group="g", job=job)
    resident = resident_of(alloc, "global", "/run/a", ["172.26.64.2"], [])
    assert resident.identity == WEB
    assert resident.ports == {"dashboard": 9002, "db": 5432}
    assert resident.upstreams == [
        Upstream(address="127.0.0.1", port=8080, namespace="default", service="count-api")
    ]
    assert guarded_ports(alloc) == [("tcp", 5432)]
    assert upstream_variables(alloc)["NOMAD_UPSTREAM_ADDR_count_api"] == "127.0.0.1:8080"
    # A namespace that was recreated at the same path needs a new listener.
    recreated = msgspec.structs.replace(resident, made=2)
    (old,), (new,) = changes(
        listeners(Table(residents=[resident])), listeners(Table(residents=[recreated]))
    )
    assert (old.inside, old.made, new.made) == ("/run/a", 0, 2)
    (listener,) = listeners(Table(residents=[resident]))
    assert listener == Listener("tcp", "127.0.0.1", 8080, "/run/a")
    instance = ProxiedInstance(id="i", address="10.0.0.1", port=5432, alloc_id="a")
    assert port_here({"a": resident}, service("db", 5432), instance) == (resident, 5432)
    assert port_here({}, service("db", 5432), instance) is None
