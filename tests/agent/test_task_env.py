"""Task environment variables and `${...}` interpolation."""

from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from nomadpy.agent.drivers.base import TaskPaths
from nomadpy.agent.task_env import TaskEnvironment, alloc_index, build, core_list
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.job import ParameterizedJobConfig
from nomadpy.models.jobs.resources import (
    AllocatedCpuResources,
    AllocatedMemoryResources,
    AllocatedResources,
    AllocatedSharedResources,
    AllocatedTaskResources,
    NetworkResource,
    Port,
    PortMapping,
)
from nomadpy.models.nodes.node import Node
from tests.support.agent.agent_world import allocation, task

PATHS = TaskPaths(
    alloc="/a/alloc", task="/a/t", local="/a/t/local", secrets="/a/t/secrets", logs="/a/l"
)
NODE = Node(
    id="n-1", name="box", datacenter="dc7", node_class="big", node_pool="gpu",
    attributes={"kernel.name": "linux"}, meta={"rack": "r1"}, cgroup_parent="nomad.slice",
)  # fmt: skip


def environment(
    alloc: Allocation, extra: dict[str, str] | None = None, **kwargs: Any
) -> TaskEnvironment:
    group = (alloc.job.task_groups or [])[0] if alloc.job else None
    assert group is not None
    chosen = (group.tasks or [])[0]
    return build(alloc, chosen, NODE, PATHS, region="eu", extra=extra or {}, **kwargs)


def resources(**shared: Any) -> AllocatedResources:
    return AllocatedResources(
        tasks={
            "task": AllocatedTaskResources(
                cpu=AllocatedCpuResources(cpu_shares=500, reserved_cores=[0, 1, 2, 5]),
                memory=AllocatedMemoryResources(memory_mb=256, memory_max_mb=512),
            )
        },
        shared=AllocatedSharedResources(**shared),
    )


def test_the_environment_has_the_tasks_identity_and_limits() -> None:
    alloc = allocation(number=3, allocated_resources=resources(), job={"parent_id": "parent"})
    variables = environment(alloc, {"NOMAD_TOKEN": "jwt"}).variables
    assert variables == {
        "NOMAD_ALLOC_ID": alloc.id,
        "NOMAD_SHORT_ALLOC_ID": alloc.id[:8],
        "NOMAD_ALLOC_NAME": "web.g[2]",
        "NOMAD_ALLOC_INDEX": "2",
        "NOMAD_TASK_NAME": "task",
        "NOMAD_GROUP_NAME": "g",
        "NOMAD_JOB_ID": "web",
        "NOMAD_JOB_NAME": "web",
        "NOMAD_JOB_PARENT_ID": "parent",
        "NOMAD_DC": "dc7",
        "NOMAD_REGION": "eu",
        "NOMAD_NAMESPACE": "default",
        "NOMAD_PARENT_CGROUP": "nomad.slice",
        "NOMAD_CPU_LIMIT": "500",
        "NOMAD_CPU_CORES": "0-2,5",
        "NOMAD_MEMORY_LIMIT": "256",
        "NOMAD_MEMORY_MAX_LIMIT": "512",
        "NOMAD_ALLOC_DIR": "/a/alloc",
        "NOMAD_TASK_DIR": "/a/t/local",
        "NOMAD_SECRETS_DIR": "/a/t/secrets",
        "NOMAD_UNIX_ADDR": "unix:///a/t/secrets/api.sock",
        "NOMAD_TOKEN": "jwt",
    }


def test_group_and_legacy_task_ports_become_variables() -> None:
    network = NetworkResource(
        mode="host", ip="fe80::1", dynamic_ports=[Port(label="admin-ui", value=25000)]
    )
    ports = [PortMapping(label="http", value=20000, to=8080, host_ip="10.0.0.1")]
    task_env = environment(
        allocation(allocated_resources=resources(ports=ports, networks=[network]))
    )
    variables = task_env.variables
    assert variables["NOMAD_PORT_http"] == variables["NOMAD_ALLOC_PORT_http"] == "8080"
    assert variables["NOMAD_HOST_PORT_http"] == "20000"
    assert variables["NOMAD_ADDR_http"] == variables["NOMAD_HOST_ADDR_http"] == "10.0.0.1:20000"
    assert variables["NOMAD_IP_http"] == variables["NOMAD_HOST_IP_http"] == "10.0.0.1"
    assert variables["NOMAD_PORT_admin_ui"] == "25000"
    assert variables["NOMAD_ADDR_admin_ui"] == "[fe80::1]:25000"


def test_the_drivers_port_map_sets_the_listen_port() -> None:
    ports = [
        PortMapping(label="http", value=20000, host_ip="10.0.0.1"),
        PortMapping(label="db", value=20001, to=5432, host_ip="10.0.0.1"),
    ]
    alloc = allocation(allocated_resources=resources(ports=ports))
    variables = environment(alloc, ports_inside={"http": 8080}).variables
    assert (variables["NOMAD_PORT_http"], variables["NOMAD_HOST_PORT_http"]) == ("8080", "20000")
    assert variables["NOMAD_ADDR_http"] == "10.0.0.1:20000"
    assert variables["NOMAD_PORT_db"] == "5432"


def test_the_most_specific_meta_wins_and_job_env_overrides_builtins() -> None:
    alloc = allocation(
        task(
            meta={"b": "task", "we-ird.key": "x"}, env={"NOMAD_REGION": "mine", "A": "${meta.rack}"}
        ),
        group={"meta": {"a": "group", "b": "group"}},
        job={"meta": {"a": "job", "c": "${node.class}"}},
    )
    variables = environment(alloc).variables
    assert variables["NOMAD_META_a"] == variables["NOMAD_META_A"] == "group"
    assert (variables["NOMAD_META_B"], variables["NOMAD_META_c"]) == ("task", "big")
    assert variables["NOMAD_META_we_ird_key"] == variables["NOMAD_META_we_ird.key"] == "x"
    assert (variables["NOMAD_REGION"], variables["A"]) == ("mine", "r1")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("${node.unique.id}/${node.unique.name}", "n-1/box"),
        ("${node.datacenter} ${node.pool} ${node.region}", "dc7 gpu eu"),
        ("${attr.kernel.name} ${meta.rack}", "linux r1"),
        ('${NOMAD_TASK_DIR}/x ${env.NOMAD_DC} ${env["NOMAD_DC"]}', "/a/t/local/x dc7 dc7"),
        ("${unknown.thing} $HOME", "${unknown.thing} $HOME"),
    ],
)
def test_references_are_replaced_and_unknown_ones_stay(text: str, expected: str) -> None:
    env = environment(allocation())
    assert env.resolve(text) == expected
    assert env.resolve_all({"k": [text, 5, {"d": text}]}) == {"k": [expected, 5, {"d": expected}]}


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("echo $${word}", "echo ${word}"),
        ("$${NOMAD_DC} ${NOMAD_DC}", "${NOMAD_DC} dc7"),
        ("$$${NOMAD_DC}", "$${NOMAD_DC}"),
        ("$${NAME:-${NOMAD_DC}}", "${NAME:-dc7}"),
        ("$$ {x}", "$$ {x}"),
    ],
)
def test_a_double_dollar_sign_escapes_a_reference(text: str, expected: str) -> None:
    assert environment(allocation()).resolve(text) == expected


def test_optional_meta_that_a_dispatch_left_out_is_empty() -> None:
    alloc = allocation(
        task(),
        job={
            "meta": {"given": "1"},
            "dispatched": True,
            "parameterized_job": ParameterizedJobConfig(meta_optional=["given", "left"]),
        },
    )
    variables = environment(alloc).variables
    assert (variables["NOMAD_META_given"], variables["NOMAD_META_left"]) == ("1", "")


def test_dotted_meta_keys_also_get_a_shell_safe_name() -> None:
    alloc = allocation(task(meta={"a.b": "dot", "a_b": "line", "c.d": "${NOMAD_DC}"}))
    env = environment(alloc)
    assert (env.variables["NOMAD_META_a.b"], env.variables["NOMAD_META_A.B"]) == ("dot", "dot")
    assert (env.variables["NOMAD_META_a_b"], env.variables["NOMAD_META_c_d"]) == ("line", "dc7")
    assert env.resolve("${NOMAD_META_a.b}") == "dot"


def test_paths_use_the_tasks_view_except_in_host_options() -> None:
    alloc = allocation(task(env={"DATA": "--data=${NOMAD_TASK_DIR}/d", "CERT": "${CERT_FILE}"}))
    assert alloc.job is not None
    assert alloc.job.task_groups is not None
    (definition,) = alloc.job.task_groups[0].tasks or []
    seen = TaskPaths(alloc="/alloc", task="/", local="/local", secrets="/secrets", logs="/l")
    extra = {"CERT_FILE": "/a/t/secrets/cert.pem"}
    env = build(alloc, definition, NODE, PATHS, region="eu", extra=extra, seen=seen)
    assert env.variables["NOMAD_TASK_DIR"] == "/local"
    assert env.variables["DATA"] == "--data=/local/d"
    assert env.variables["CERT"] == env.variables["CERT_FILE"] == "/secrets/cert.pem"
    assert env.resolve_all(["${NOMAD_ALLOC_DIR}:x"]) == ["/alloc:x"]
    assert env.resolve_on_host(["${NOMAD_ALLOC_DIR}:x"]) == ["/a/alloc:x"]


def test_variables_of_the_host_resolve_without_being_set_twice() -> None:
    alloc = allocation(task(env={"PATH": "/opt/bin:${PATH}", "NO": "${NOPE}"}))
    assert alloc.job is not None
    assert alloc.job.task_groups is not None
    (definition,) = alloc.job.task_groups[0].tasks or []
    inherited = {"PATH": "/bin", "HOME": "/home/x"}
    env = build(alloc, definition, NODE, PATHS, region="eu", extra={}, inherited=inherited)
    assert env.variables["PATH"] == "/opt/bin:/bin"
    assert "HOME" not in env.variables
    assert env.resolve("cd /; echo ${HOME}") == "cd /; echo /home/x"
    assert env.unknown(definition.env) == ["NOPE"]
    script = "${HOME} ${x%.txt} ${file} $${word} ${file} ${attr.none} ${node.pool}"
    assert env.unknown({"args": ["-c", script]}) == ["file", "attr.none"]


def test_the_index_is_the_last_number_in_brackets() -> None:
    assert alloc_index("a[1].g[12]") == "12"
    assert alloc_index("strange") == ""


@given(st.sets(st.integers(0, 40)))
def test_core_lists_name_exactly_the_cores(cores: set[int]) -> None:
    listed: set[int] = set()
    for part in core_list(list(cores)).split(","):
        if part:
            first, _, last = part.partition("-")
            listed |= set(range(int(first), int(last or first) + 1))
    assert listed == cores


def test_a_job_without_the_allocations_group_is_an_error() -> None:
    alloc = allocation(task_group="other")
    with pytest.raises(LookupError, match="no group 'other'"):
        environment(alloc)


def test_entries_refer_to_each_other_but_not_to_themselves() -> None:
    env = {"A": "${B}!", "B": "${NOMAD_META_full}", "SELF": "x${SELF}"}
    meta = {"full": "${NOMAD_META_name}.example", "name": "${node.datacenter}"}
    variables = environment(allocation(task(env=env, meta=meta))).variables
    assert (variables["A"], variables["SELF"]) == ("dc7.example!", "x${SELF}")


def test_expressions_are_reported_as_unknown_and_shell_syntax_is_not() -> None:
    text = "${NOMAD_MEMORY_LIMIT / 2} ${upper(NOMAD_DC)} ${x:-a b} ${#x} ${x/a/b}"
    assert environment(allocation()).unknown(text) == ["NOMAD_MEMORY_LIMIT / 2", "upper(NOMAD_DC)"]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("-Xmx${NOMAD_MEMORY_LIMIT * 0.75}m", "-Xmx192m"),
        ('${meta.rack == "r1" ? upper(attr.kernel.name) : "no"}', "LINUX"),
        ("${unknown + 1}", "${unknown + 1}"),
        ("${NOMAD_DC * 2}", "${NOMAD_DC * 2}"),
        ("${bcrypt(NOMAD_DC)}", "${bcrypt(NOMAD_DC)}"),
        ("${upper(}", "${upper(}"),
        ("${NOMAD_MEMORY_LIMIT/2}", "${NOMAD_MEMORY_LIMIT/2}"),
    ],
)
def test_expressions_in_config_are_evaluated_or_stay(text: str, expected: str) -> None:
    definition = msgspec.structs.replace(task(), config={"args": [text]})
    assert (
        environment(allocation(definition, allocated_resources=resources())).resolve(text)
        == expected
    )
