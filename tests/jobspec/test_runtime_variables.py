"""Runtime variables are resolved in Nomad's scope, or the job gets a warning."""

import msgspec
import pytest

from nomadpy.agent import task_env
from nomadpy.agent.proxy.controller import local_allocations
from nomadpy.agent.proxy.table import port_here
from nomadpy.agent.services.addresses import Place
from nomadpy.agent.services.check_rules import spec_of
from nomadpy.feature_state.network.proxied_services import table_of
from nomadpy.jobspec.canonical.canonicalize import canonicalize
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.resources import NetworkResource, Port
from nomadpy.models.nodes.proxy import ProxiedInstance, ProxiedService
from nomadpy.scheduler.reconcile.updates import needs_replacement
from nomadpy.server.workloads.job_admission.connect import check_datacenters
from tests.compare.differences import recording
from tests.compare.interpolation_cases import LEVELS, cases
from tests.fields.jobs import messages
from tests.support.scheduler.scheduling_world import World, make_group, make_job, make_node

ON_NOMAD = recording("interpolation.every_field")
V = "${NOMAD_META_v}"
ALSO_RESOLVED_HERE = (
    "check.body",
    "check.tls_server_name",
    "action.command",
    "action.args",
    "identity.filepath",
    "upstreams.destination_namespace",
    "upstreams.destination_type",
)


@pytest.fixture(scope="module")
def generated():
    return {case.name: case for case in cases()}


def test_the_recording_covers_every_string_field(generated):
    assert generated.keys() == ON_NOMAD.keys(), "run ./run compare interpolation"


def test_the_fields_that_warn_are_those_that_nomad_leaves_as_written(generated):
    for name, case in generated.items():
        warns = any("is not resolved;" in message for message in messages(case.job()))
        if ON_NOMAD[name] in (*LEVELS, "node"):
            assert not warns, name
        elif ON_NOMAD[name] == "literal":
            assert warns != case.field.path.endswith((*ALSO_RESOLVED_HERE, "template.data")), name


@pytest.mark.parametrize(
    ("field", "reason"),
    [
        ("job.group.network.dns.searches", "tasks share the network"),
        ("job.group.network.port.host_network", "the scheduler knows only"),
        ("job.constraint.value", "the scheduler knows only"),
    ],
)
def test_a_field_with_a_narrow_scope_warns_only_outside_it(generated, field, reason):
    assert reason in "".join(messages(generated[f"{field}/meta"].job()))
    assert messages(generated[f"{field}/node"].job()) == []


def resolved(raw, **node_meta):
    job = canonicalize(raw)
    alloc = Allocation(id="a", namespace="default", job_id=job.id, task_group="g", job=job)
    names = task_env.names_of(alloc, make_node("n", meta=node_meta), "global")
    return local_allocations.with_resolved_services(alloc, names)


def test_connect_blocks_get_the_values_that_nomad_sends_to_consul(generated):
    names = [
        name for name in generated if ".connect." in name and ON_NOMAD[name] in ("group", "node")
    ]
    assert names
    for name in names:
        case = generated[name]
        alloc = resolved(case.job(), **{case.marker: "node"})
        assert f"{case.marker}x{ON_NOMAD[name]}" in msgspec.json.encode(alloc).decode(), name


def connect_job(proxy, value="api", mode="bridge", **service):
    block = {"Name": "web", "PortLabel": "80", "Connect": {"SidecarService": {"Proxy": proxy}}}
    task = {"Name": "t", "Driver": "exec", "Config": {"command": "true"}, "Meta": {"v": "task"}}
    group = {"Name": "g", "Networks": [{"Mode": mode}], "Services": [block | service]}
    return {"ID": "j", "TaskGroups": [group | {"Tasks": [task], "Meta": {"v": value}}]}


def upstream(name="api", **more):
    return {"Upstreams": [{"DestinationName": name, "LocalBindPort": 5000, **more}]}


def test_servers_list_connect_services_and_upstreams_by_their_resolved_names():
    world = World()
    world.register(canonicalize(connect_job(upstream(V, DestinationNamespace=V), Name=f"{V}-ui")))
    meshed = {(row.namespace, row.name): row.meshed for row in table_of(world.snapshot)}
    assert (meshed["default", "api-ui"], meshed["api", "api"]) == (True, False)


def test_a_resolved_name_does_not_displace_an_allow_list():
    world = World()
    world.register(canonicalize(connect_job({}, Name=V)))
    world.register(canonicalize(connect_job({}, Name="api", Proxy={"Allow": ["x"]}) | {"ID": "k"}))
    assert [row.allow for row in table_of(world.snapshot) if row.name == "api"] == [["x"]]


def test_an_allow_list_guards_the_resolved_port_and_the_local_service_port():
    job = connect_job({"LocalServicePort": 90}, "81", PortLabel=V, Proxy={"Allow": ["x"]})
    assert local_allocations.guarded_ports(resolved(job)) == [("tcp", 81), ("tcp", 90)]


def test_the_mesh_delivers_to_the_local_service_address_and_port():
    job = connect_job({"LocalServicePort": 90, "LocalServiceAddress": V}, "127.0.0.2")
    resident = local_allocations.resident_of(resolved(job), "global", "/run/a", [], [])
    instance = ProxiedInstance(id="i", address="10.0.0.1", port=80, alloc_id="a")
    service = ProxiedService(namespace="default", name="web")
    target, port = port_here({"a": resident}, service, instance)
    assert (target.loopback, port, messages(job)) == ("127.0.0.2", 90, [])


@pytest.mark.parametrize(
    ("job", "text"),
    [
        (connect_job({"LocalServiceAddress": "192.0.2.1"}), "unless it is a loopback address"),
        (connect_job({"LocalServicePort": 70000}), "between 1 and 65535"),
        (connect_job({"LocalServicePort": 90}, mode="host"), "have no effect without"),
        (connect_job(upstream("${meta.rack}")), 'servers cannot resolve "${meta.rack}"'),
        (connect_job(upstream(Datacenter="far")), '"far" is not in this region'),
        (connect_job(upstream(DestinationType="prepared_query")), "destination_type"),
    ],
)
def test_a_connect_setting_that_cannot_work_is_reported(job, text):
    (message,) = messages(job)
    assert text in message


@pytest.mark.parametrize("name", ["dc1", "east", V, "${node.datacenter}"])
def test_an_upstream_can_name_a_datacenter_of_its_region(name):
    job = canonicalize(connect_job(upstream(Datacenter=name), "east"))
    assert check_datacenters(job, lambda: {"east"}) == ([], [])
    errors, (warning,) = check_datacenters(job, lambda: {"east", "west"})
    assert not errors
    assert "has no effect" in warning


@pytest.mark.parametrize(("name", "replaced"), [(V, True), ("api", False)])
def test_group_meta_that_changes_an_upstream_replaces_the_allocation(name, replaced):
    old, new = (canonicalize(connect_job(upstream(name), value)) for value in "ab")
    assert needs_replacement(old, new, "g") == replaced


def test_each_node_resolves_a_host_network_from_its_own_metadata():
    world, fitting = World(), make_node("c", meta={"net": "default"})
    world.add_nodes(make_node("a"), make_node("b", meta={"net": "missing"}), fitting)
    network = NetworkResource(dynamic_ports=[Port(label="p", host_network="${meta.net}")])
    job = make_job("web", make_group(count=3, networks=[network]))
    world.deploy(job)
    assert [alloc.node_id for alloc in world.live(job)] == [fitting.id] * 3


@pytest.mark.parametrize(("value", "has_problem"), [("https", False), ("ftp", True)])
def test_a_check_protocol_is_validated_once_it_is_resolved(generated, value, has_problem):
    raw = generated["job.group.service.check.protocol/meta"].job()
    raw["TaskGroups"][0]["Services"][0]["Checks"][0] |= {"Protocol": V, "PortLabel": "80"}
    assert messages(raw) == []
    alloc = resolved(raw)
    (service,) = task_env.group_of(alloc).services
    names = task_env.TaskEnvironment(variables={}, names={"NOMAD_META_v": value}, host_names={})
    spec = spec_of(alloc, "", service, service.checks[0], names, Place(host_ip="10.0.0.1"))
    assert (spec.definition.protocol, bool(spec.problem)) == (value, has_problem)
