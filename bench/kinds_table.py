"""The kinds of object that `./run bench kinds` measures: how each is written, copied and read."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from msgspec.structs import replace

from bench.offers import SIZE
from bench.placement import job
from bench.timed_server import TimedServer
from nomadpy.demo.client import until
from nomadpy.fsm import commands
from nomadpy.models.jobs.job import Job, JobVersionTag
from nomadpy.models.jobs.service import ServiceRegistration
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.simulator.cluster import make_node
from nomadpy.state import schema
from nomadpy.state.engine.table import TableSpec

Write = Callable[[TimedServer, int], object]
Copy = Callable[[Any, int], tuple[Any, Any]]

RULES = {"Rules": 'namespace "default" { policy = "read" }'}
_chance = SeededEntropy("kinds")
NODE = replace(make_node("n0", _chance.uuid(), _chance.uuid(), _chance), status="ready")


class Kind(NamedTuple):
    """default_size: the count in a large cluster. write: creates the nth object, through the API if possible.

    copy: derives the nth key and row from an existing row. None writes every object, for kinds that span several
    tables. one: the API path of row {0}. many: the path of the list.
    """

    default_size: int
    table: TableSpec[Any, Any]
    write: Write
    copy: Copy | None
    one: str
    many: str


def prepare(server: TimedServer) -> None:
    """Write what the objects refer to: a node, a policy, a job with an allocation, a parameterized job."""
    server.wait(server.server.core.propose(commands.NodeRegister(node=NODE)))
    server.http.send("PUT", "/v1/acl/policy/read", {"Name": "read", **RULES})
    parent = job("parent", 0, "batch", "mock_driver")
    parent["Job"]["ParameterizedJob"] = {"Payload": "optional"}
    for registration in (parent, service_job("web", 1)):
        server.http.send("PUT", "/v1/jobs", registration)
    until(lambda: list(server.state.allocs()), seconds=60, what="an allocation")


def service_job(job_id: str, count: int, **group: Any) -> dict[str, Any]:
    registration = job(job_id, count, "service", "mock_driver")
    registration["Job"]["TaskGroups"][0].update(group)
    return registration


def _periodic(job_id: str) -> dict[str, Any]:
    registration = job(job_id, 0, "batch", "mock_driver")
    registration["Job"]["Periodic"] = {"Spec": "@yearly"}
    return registration


def put_body(path: str, body: Callable[[str], object]) -> Write:
    return lambda server, n: server.http.send("PUT", path.format(f"new-{n}"), body(f"new-{n}"))


def _named(path: str, **body: object) -> Write:
    return put_body(path, lambda name: {"Name": name, **body})


def _report_service(server: TimedServer, number: int) -> None:
    alloc = next(iter(server.state.allocs()))
    row = ServiceRegistration(id="web", service_name="web", address="127.0.0.1", port=number + 1)
    report = commands.ServiceReport(node_id=NODE.id, services={alloc.id: [row]})
    server.wait(server.server.core.propose(report))


def _add_volume(server: TimedServer, number: int) -> None:
    row = HostVolume(namespace="default", id=_chance.uuid(), name=f"v{number}", node_id=NODE.id)
    server.wait(server.server.core.propose(commands.HostVolumeUpsert(volumes=[row])))


def copy_row(
    key: str, *unique: str, by_ten: tuple[str, ...] = (), namespaced: bool = False
) -> Copy:
    """key, unique: the fields that get new IDs. by_ten: those that ten copies share."""

    def copy(row: Any, number: int) -> tuple[Any, Any]:
        fields = {name: _chance.uuid() for name in (key, *unique)}
        duplicate = replace(row, **fields, **dict.fromkeys(by_ten, f"shared-{number // 10}"))
        return ((row.namespace, fields[key]) if namespaced else fields[key]), duplicate

    return copy


def _copy_scaled(row: Any, number: int) -> tuple[Any, Any]:
    group = row.task_groups[0]
    groups = [replace(group, scaling=replace(group.scaling, id=_chance.uuid()))]
    return copy_row("id", namespaced=True)(replace(row, task_groups=groups), number)


def _copy_version(row: Job, number: int) -> tuple[Any, Any]:
    """Only tagged versions accumulate."""
    version = 1000 + number
    tagged = replace(row, version=version, version_tag=JobVersionTag(name=f"v{number}"))
    return (row.namespace, row.id, version), tagged


def _copy_terminal(status: str) -> Copy:
    """The copies belong to a job that exists, since the leader deletes those of a purged one."""
    copy = copy_row("id")
    return lambda row, number: copy(replace(row, status=status, job_id="parent"), number)


_new_version = put_body("/v1/jobs", lambda name: service_job("web", 1, Meta={"version": name}))
_RECOMMENDED = {"JobID": "web", "Group": "group", "Task": "task", "Resource": "CPU", "Value": 50}
_JOB_POLICY = {"Scope": "submit-job", "EnforcementLevel": "advisory", "Policy": "true"}
_LIMITS = [{"Region": "global", "RegionLimit": {"CPU": 1000}}]

KINDS = {
    "variables": Kind(
        10_000,
        schema.VARIABLES,
        put_body("/v1/var/{}", lambda name: {"Items": {"key": name}}),
        copy_row("path", namespaced=True),
        "/v1/var/{0.path}",
        "/v1/vars",
    ),
    "tokens": Kind(
        10_000,
        schema.ACL_TOKENS,
        _named("/v1/acl/token", Type="client", Policies=["read"], ExpirationTTL="1h"),
        copy_row("accessor_id", "secret_id"),
        "/v1/acl/token/{0.accessor_id}",
        "/v1/acl/tokens",
    ),
    "ACL policies": Kind(
        1000,
        schema.ACL_POLICIES,
        _named("/v1/acl/policy/{}", **RULES),
        copy_row("name"),
        "/v1/acl/policy/{0.name}",
        "/v1/acl/policies",
    ),
    "ACL roles": Kind(
        1000,
        schema.ACL_ROLES,
        _named("/v1/acl/role", Policies=[{"Name": "read"}]),
        copy_row("id", "name"),
        "/v1/acl/role/{0.id}",
        "/v1/acl/roles",
    ),
    "namespaces": Kind(
        1000,
        schema.NAMESPACES,
        _named("/v1/namespace/{}"),
        copy_row("name"),
        "/v1/namespace/{0.name}",
        "/v1/namespaces",
    ),
    "quotas": Kind(
        1000,
        schema.QUOTAS,
        _named("/v1/quota", Limits=_LIMITS),
        copy_row("name"),
        "/v1/quota/usage/{0.name}",
        "/v1/quota-usages",
    ),
    "node pools": Kind(
        100,
        schema.NODE_POOLS,
        _named("/v1/node/pools"),
        copy_row("name"),
        "/v1/node/pool/{0.name}",
        "/v1/node/pools",
    ),
    "service instances": Kind(
        10_000,
        schema.SERVICES,
        _report_service,
        copy_row("id", "alloc_id", by_ten=("service_name", "node_id"), namespaced=True),
        "/v1/service/web",
        "/v1/services",
    ),
    "host volumes": Kind(
        2000,
        schema.HOST_VOLUMES,
        _add_volume,
        copy_row("id", "name", by_ten=("node_id",), namespaced=True),
        "/v1/volume/host/{0.id}",
        "/v1/volumes?type=host",
    ),
    "scaling policies": Kind(
        1000,
        schema.JOBS,
        put_body("/v1/jobs", lambda name: service_job(name, 0, Scaling={"Min": 0, "Max": 5})),
        _copy_scaled,
        "/v1/scaling/policy/{0.task_groups[0].scaling.id}",
        "/v1/scaling/policies",
    ),
    # A cluster has at most 100 job policies and 1,000 frameworks.
    "job policies": Kind(
        9,
        schema.JOB_POLICIES,
        _named("/v1/sentinel/policy/{}", **_JOB_POLICY),
        copy_row("name"),
        "/v1/sentinel/policy/{0.name}",
        "/v1/sentinel/policies",
    ),
    "frameworks": Kind(
        99,
        schema.FRAMEWORKS,
        put_body("/v1/frameworks", lambda name: {"ID": name, "TaskSize": SIZE}),
        copy_row("id", namespaced=True),
        "/v1/framework/{0.id}",
        "/v1/frameworks",
    ),
    "recommendations": Kind(
        2000,
        schema.RECOMMENDATIONS,
        put_body("/v1/recommendation", lambda _: _RECOMMENDED),
        copy_row("id", "task", by_ten=("job_id",)),
        "/v1/recommendation/{0.id}",
        "/v1/recommendations",
    ),
    "dispatched jobs": Kind(
        2000,
        schema.JOBS,
        put_body("/v1/job/parent/dispatch?idempotency_token={}", lambda _: {}),
        copy_row("id", "dispatch_idempotency_token", namespaced=True),
        "/v1/job/parent/summary",
        "/v1/jobs",
    ),
    "periodic jobs": Kind(
        1000,
        schema.JOBS,
        put_body("/v1/jobs", _periodic),
        copy_row("id", namespaced=True),
        "/v1/job/{0.id}",
        "/v1/jobs",
    ),
    "versions of a job": Kind(
        100, schema.JOB_VERSIONS, _new_version, _copy_version, "/v1/job/web", "/v1/job/web/versions"
    ),
    "deployments": Kind(
        5000,
        schema.DEPLOYMENTS,
        _new_version,
        _copy_terminal("successful"),
        "/v1/deployment/{0.id}",
        "/v1/deployments",
    ),
    "evaluations": Kind(
        10_000,
        schema.EVALS,
        put_body("/v1/job/web/evaluate", lambda _: {"JobID": "web"}),
        _copy_terminal("complete"),
        "/v1/evaluation/{0.id}",
        "/v1/evaluations",
    ),
}
