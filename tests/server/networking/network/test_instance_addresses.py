"""No proxy table or DNS answer gives a node an address that leads to another task there."""

import pytest

from nomadpy.feature_state.network.instance_addresses import for_dns, for_proxy
from nomadpy.feature_state.network.schema import ALLOC_ENDPOINTS, NODE_SUBNETS
from nomadpy.feature_state.registry import SCHEMA
from nomadpy.models.allocations.allocation import Allocation, AllocNetworkStatus
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.jobs.resources import (
    AllocatedResources,
    AllocatedSharedResources,
    NetworkResource,
    PortMapping,
)
from nomadpy.models.jobs.service import Service, ServiceRegistration
from nomadpy.models.network.overlay import NAT_ATTRIBUTE, TUNNELED_PORTS_ATTRIBUTE, NodeSubnet
from nomadpy.models.network.policy import AllocEndpoint, Profile
from nomadpy.models.nodes.node import Node
from nomadpy.models.nodes.proxy import ProxiedInstance, reachable_instances
from nomadpy.state import schema
from nomadpy.state.engine.store import StateStore

LOCAL, CLUSTER, HOST = "172.26.64.2", "10.160.0.2", "192.168.0.1"


def addresses(
    view, address, *, port=8000, reported=True, mode="bridge", nat="", host=HOST, tunneled=""
):
    """What the instance's own node, another member and a node outside the cluster network connect to."""
    group = TaskGroup(
        name="g", networks=[NetworkResource(mode=mode)], services=[Service(address_mode="alloc")]
    )
    ports = [PortMapping(label="http", value=20000, to=8000, host_ip=host)]
    alloc = Allocation(
        id="a",
        node_id="own",
        task_group="g",
        job=Job(task_groups=[group]),
        allocated_resources=AllocatedResources(shared=AllocatedSharedResources(ports=ports)),
        network_status=AllocNetworkStatus(address=address) if reported else None,
    )
    store = StateStore(SCHEMA)
    with store.transaction(2, 0, "test") as tx:
        tx.put(schema.ALLOCS, "a", alloc)
        attributes = {
            "unique.network.ip-address": host,
            NAT_ATTRIBUTE: nat,
            TUNNELED_PORTS_ATTRIBUTE: tunneled,
        }
        tx.put(schema.NODES, "own", Node(id="own", attributes=attributes))
        if (nat or host != HOST) and mode == "bridge":
            endpoint = AllocEndpoint(
                address=CLUSTER,
                alloc_id="a",
                node_id="own",
                job_id="j",
                profile=Profile(namespace="default", job="j"),
            )
            tx.put(ALLOC_ENDPOINTS, CLUSTER, endpoint)
        tx.put(NODE_SUBNETS, "10.160.0.0/24", NodeSubnet(subnet="10.160.0.0/24", node_id="own"))
    row = ServiceRegistration(alloc_id="a", node_id="own", address=address, port=port)
    instance = view(
        store.snapshot(), row, ProxiedInstance(id="", address=address, port=port, node_id="own")
    )
    return [
        next(
            (
                f"{reachable.address}:{reachable.port}"
                for reachable in reachable_instances([instance], *node)
            ),
            None,
        )
        for node in (("own", True), ("member", True), ("outside", False))
    ]


@pytest.mark.parametrize("reported", [True, False])
def test_a_local_bridge_address_never_leaves_its_node(reported):
    assert addresses(for_proxy, LOCAL, reported=reported) == [f"{HOST}:20000"] * 3
    assert addresses(for_proxy, LOCAL, port=9, reported=reported) == [f"{LOCAL}:9", None, None]
    assert addresses(for_dns, LOCAL, reported=reported) == [f"{LOCAL}:8000", None, None]


def test_a_cluster_address_is_used_only_by_members():
    direct = f"{CLUSTER}:8000"
    assert addresses(for_proxy, CLUSTER) == [direct, direct, f"{HOST}:20000"]
    assert addresses(for_dns, CLUSTER) == [direct, direct, None]


def test_other_nodes_never_get_the_private_address_of_a_host_behind_nat():
    nat, forwarded, tunnel = "100.64.0.1", "100.64.0.1:20000", f"{CLUSTER}:8000"
    assert addresses(for_proxy, HOST, port=20000, nat=nat) == [tunnel, tunnel, forwarded]
    assert addresses(for_proxy, CLUSTER, nat=nat) == [tunnel, tunnel, forwarded]
    assert addresses(for_proxy, HOST, port=20000, mode="host", nat=nat) == [
        f"{HOST}:20000",
        forwarded,
        forwarded,
    ]


def test_requests_to_a_public_host_take_the_tunnel_where_there_is_one():
    public, nat = "203.0.113.7", "100.64.0.1"
    direct, gateway, task = f"{public}:20000", "10.160.0.1:20000", f"{CLUSTER}:8000"
    on_host = {"port": 20000, "mode": "host", "tunneled": "20000-32000"}
    assert addresses(for_proxy, public, host=public, port=20000) == [task, task, direct]
    assert addresses(for_proxy, public, host=public, **on_host) == [direct, gateway, direct]
    assert addresses(for_proxy, HOST, nat=nat, **on_host) == [
        f"{HOST}:20000",
        gateway,
        f"{nat}:20000",
    ]
    assert addresses(for_proxy, HOST, **on_host) == [f"{HOST}:20000"] * 3
    for ports in ("", "21000-32000"):
        assert (
            addresses(for_proxy, public, host=public, **on_host | {"tunneled": ports})
            == [direct] * 3
        )


def test_host_addresses_and_the_operators_networks_are_left_alone():
    assert addresses(for_dns, HOST, port=20000) == [f"{HOST}:20000"] * 3
    assert addresses(for_dns, "10.244.1.5", mode="cni/calico") == ["10.244.1.5:8000"] * 3
