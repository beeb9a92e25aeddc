"""The authorization rules of RPC methods. Pure.

A call is checked twice:
- Every agent on its path checks the certificate's role before decoding the request. For calls between agents, that is the only
  check.
- API methods also require a capability (`needs`). Their rule says where: in the request's namespace, or in that of the object
  it names. The serving agent applies the rule just before the handler (rpc/acl_guard.py).

An object that the caller cannot read is treated like a missing one: "not found" if the caller has the capability in the
request's namespace, and a denial otherwise. A `deny` rule for one object overrides the namespace's capabilities (rpc/denials.py).
"""

from collections.abc import Callable, Iterable
from typing import Any, Literal, Protocol

import msgspec

from nomadpy.acl.missing_permission import refusal, variable_refusal
from nomadpy.acl.permissions import NOTHING, Rights
from nomadpy.acl.workload import WorkloadRights
from nomadpy.models import calls
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.attach import AS_ROOT
from nomadpy.models.calls.to_agents import PortForwardStart
from nomadpy.models.envelope import ALL_NAMESPACES, DEFAULT_NAMESPACE
from nomadpy.models.frameworks.framework_calls import AcceptCall
from nomadpy.models.job_owner import owning_database
from nomadpy.models.jobs.job import Job
from nomadpy.models.nodes.host_volume import HostVolume, TaskGroupHostVolumeClaim
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.stacks.calls import ReleaseScale, ReleaseSubmit
from nomadpy.rpc import denials

Capability = Literal[
    "agent:read",
    "agent:write",
    "kv:list",
    "kv:read",
    "kv:write",
    "management",
    "service:write",
    "namespace:alloc-exec",
    "namespace:alloc-lifecycle",
    "namespace:alloc-node-exec",
    "namespace:csi-list-volume",
    "namespace:csi-mount-volume",
    "namespace:csi-read-volume",
    "namespace:csi-register-plugin",
    "namespace:csi-write-volume",
    "namespace:delete-service-registration",
    "namespace:deregister-job",
    "namespace:dispatch-job",
    "namespace:evaluate-job",
    "namespace:fail-deployment",
    "namespace:force-periodic-job",
    "namespace:gc-allocation",
    "namespace:host-volume-create",
    "namespace:host-volume-delete",
    "namespace:host-volume-read",
    "namespace:host-volume-register",
    "namespace:list-jobs",
    "namespace:list-scaling-policies",
    "namespace:parse-job",
    "namespace:pause-allocation",
    "namespace:pause-deployment",
    "namespace:plan-job",
    "namespace:promote-deployment",
    "namespace:purge-job",
    "namespace:read-fs",
    "namespace:read-job",
    "namespace:read-job-scaling",
    "namespace:read-job-secrets",
    "namespace:read-logs",
    "namespace:read-scaling-policy",
    "namespace:register-job",
    "namespace:revert-job",
    "namespace:scale-job",
    "namespace:set-alloc-health-deployment",
    "namespace:stable-job",
    "namespace:submit-job",
    "namespace:submit-recommendation",
    "namespace:tag-job-version",
    "namespace:unblock-deployment",
    "node:read",
    "node:write",
    "node_pool:delete",
    "node_pool:read",
    "node_pool:write",
    "operator:inject-faults",
    "operator:plan-cluster",
    "operator:keyring-delete",
    "operator:keyring-read",
    "operator:keyring-rotate",
    "operator:read",
    "operator:snapshot-save",
    "operator:write",
    "plugin:list",
    "plugin:read",
    "quota:read",
    "quota:write",
    "variables:destroy",
    "variables:list",
    "variables:read",
    "variables:write",
]
"""Nomad's capabilities, each prefixed with the policy block that grants it."""

Needs = tuple[Capability, ...]
"""Capabilities, any one of which is enough."""


class Objects(Protocol):
    """The objects that a rule can look up: the state snapshot on a server, or the local allocations on a client."""

    @property
    def index(self) -> int:
        """Changes with every update."""
        ...

    def alloc(self, alloc_id: str) -> Allocation | None:
        """Return an allocation by its full ID."""
        ...

    def eval(self, eval_id: str) -> Evaluation | None:
        """Return an evaluation by its full ID."""
        ...

    def deployment(self, deployment_id: str) -> Deployment | None:
        """Return a deployment by its full ID."""
        ...

    def volume_claim(self, claim_id: str) -> TaskGroupHostVolumeClaim | None:
        """A claim on a sticky host volume."""
        ...

    def job(self, namespace: str, job_id: str) -> Job | None:
        """Return a job's current version."""
        ...

    def host_volume(self, namespace: str, volume_id: str) -> HostVolume | None:
        """Return a dynamic host volume by its full ID."""
        ...


class NoObjects:
    """An empty set of objects."""

    index = 0

    def alloc(self, _alloc_id: str) -> Allocation | None:
        return None

    def eval(self, _eval_id: str) -> Evaluation | None:
        return None

    def deployment(self, _deployment_id: str) -> Deployment | None:
        return None

    def volume_claim(self, _claim_id: str) -> TaskGroupHostVolumeClaim | None:
        return None

    def job(self, _namespace: str, _job_id: str) -> Job | None:
        return None

    def host_volume(self, _namespace: str, _volume_id: str) -> HostVolume | None:
        return None


type Rule[Q: msgspec.Struct] = Callable[[Needs, Rights, Q, Objects], Q]
"""Returns the request to pass to the handler, or raises PermissionDeniedError. Pure.

The ID of an object that the caller may not see is replaced with a nonexistent one.
"""

NO_SUCH_ID = "ffffffff-ffff-ffff-ffff-ffffffffffff"
"""An ID that never exists, because random UUIDs have version bits."""


def granted(needs: Needs, rights: Rights, place: str = "") -> bool:
    """Whether the caller has one of the capabilities in a scope (see Rights)."""
    if rights.management:
        return True
    for capability in needs:  # noqa: SIM110 - every call comes here, and a generator costs it a microsecond
        if rights.allows(capability, place):
            return True
    return False


def require(needs: Needs, rights: Rights, place: str = "") -> None:
    """Raise PermissionDeniedError unless the caller has one of the capabilities in a scope."""
    if not granted(needs, rights, place):
        raise refusal(needs, place)


def namespace_of(request: Any) -> str:
    """The namespace that a request is sent to."""
    options = getattr(request, "options", request)
    return getattr(options, "namespace", "") or DEFAULT_NAMESPACE


# -- rules ------------------------------------------------------------------------------------------------


def open_to_all[Q: msgspec.Struct](
    _needs: Needs, _rights: Rights, request: Q, _objects: Objects
) -> Q:
    """Allow anyone. The token is not resolved, and the handler sees a caller without permissions."""
    return request


def by_rows[Q: msgspec.Struct](_needs: Needs, _rights: Rights, request: Q, _objects: Objects) -> Q:
    """Allow any valid caller. The handler checks `context.principal`, for example to filter rows."""
    return request


def in_cluster[Q: msgspec.Struct](needs: Needs, rights: Rights, request: Q, _objects: Objects) -> Q:
    """Check a cluster-wide capability."""
    require(needs, rights)
    return request


def in_namespace[Q: msgspec.Struct](
    needs: Needs, rights: Rights, request: Q, _objects: Objects
) -> Q:
    """Check the request's namespace."""
    require(needs, rights, namespace_of(request))
    return request


def in_listed_namespaces[Q: msgspec.Struct](
    needs: Needs, rights: Rights, request: Q, _objects: Objects
) -> Q:
    """Check a list request's namespace. For all namespaces, rows are filtered instead (server/kernel/reads/visibility.py)."""
    namespace = namespace_of(request)
    if namespace != ALL_NAMESPACES:
        require(needs, rights, namespace)
    return request


class _InNamespace(Protocol):
    @property
    def namespace(self) -> str: ...


def _in_object_namespace(
    find: Callable[[Objects, str], _InNamespace | None], name: str
) -> Callable[[Needs, Rights, Any, Objects], Any]:
    """Return the rule for a lookup by ID, which checks the object's namespace instead of the request's."""

    def rule(needs: Needs, rights: Rights, request: Any, objects: Objects) -> Any:
        target = find(objects, getattr(request, name))
        if target is not None and granted(needs, rights, target.namespace):
            if denials.denies_some_runs(rights):
                denials.reject_denied_runs(rights, target.namespace, denials.runs_rule_name(target))
            return request
        require(needs, rights, namespace_of(request))
        return request if target is None else msgspec.structs.replace(request, **{name: NO_SUCH_ID})

    return rule


of_alloc = _in_object_namespace(lambda objects, alloc_id: objects.alloc(alloc_id), "id")
on_alloc = _in_object_namespace(lambda objects, alloc_id: objects.alloc(alloc_id), "alloc_id")
of_evaluation = _in_object_namespace(lambda objects, eval_id: objects.eval(eval_id), "id")
of_deployment = _in_object_namespace(
    lambda objects, deployment_id: objects.deployment(deployment_id), "id"
)
on_deployment = _in_object_namespace(
    lambda objects, deployment_id: objects.deployment(deployment_id), "deployment_id"
)
of_volume_claim = _in_object_namespace(
    lambda objects, claim_id: objects.volume_claim(claim_id), "id"
)


_DATABASE_REPORTS = ("postgres/local/status.json", "postgres/local/history.json")


def on_file(
    needs: Needs, rights: Rights, request: calls.FileRead, objects: Objects
) -> calls.FileRead:
    """Check the allocation's namespace. The status that a database's member reports is as visible as its logs."""
    alloc = objects.alloc(request.alloc_id)
    if request.path in _DATABASE_REPORTS and alloc and owning_database(alloc.job):
        needs = (*needs, "namespace:read-logs")
    seen: calls.FileRead = on_alloc(needs, rights, request, objects)
    return seen


def exec_in_alloc(
    needs: Needs, rights: Rights, request: calls.ExecStart, objects: Objects
) -> calls.ExecStart:
    """Check the allocation's namespace. Exec in an unisolated task also counts as exec on the node."""
    seen: calls.ExecStart = on_alloc(needs, rights, request, objects)
    alloc = objects.alloc(seen.alloc_id)
    if alloc is not None and _shares_node(alloc, seen.task):
        require(("namespace:alloc-node-exec",), rights, alloc.namespace)
    if alloc is not None and seen.command and seen.command[0] in AS_ROOT:
        require(("namespace:submit-job",), rights, alloc.namespace)
    return seen


def exec_in_every_task(
    needs: Needs, rights: Rights, request: PortForwardStart, objects: Objects
) -> PortForwardStart:
    """Check as `exec_in_alloc` does for each task, because any of them may serve a port."""
    seen = exec_in_alloc(needs, rights, msgspec.structs.replace(request, task=""), objects)
    assert isinstance(seen, PortForwardStart)
    return seen


def _shares_node(alloc: Allocation, task_name: str) -> bool:
    groups = (alloc.job.task_groups if alloc.job is not None else None) or []
    return any(
        task.driver == "raw_exec" and task_name in ("", task.name)
        for group in groups
        if group.name == alloc.task_group
        for task in group.tasks or []
    )


def of_namespace(
    _needs: Needs, rights: Rights, request: calls.Read, _objects: Objects
) -> calls.Read:
    """Require any capability in the named namespace."""
    if not rights.sees_namespace(request.id):
        raise refusal(("namespace:any capability",), request.id)
    return request


def of_node_pool(needs: Needs, rights: Rights, request: Any, _objects: Objects) -> Any:
    """Check the named node pool."""
    require(needs, rights, request.id)
    return request


def of_written_pool(
    needs: Needs, rights: Rights, request: calls.NodePoolWrite, _objects: Objects
) -> calls.NodePoolWrite:
    """Check the node pool being written."""
    require(needs, rights, request.pool.name)
    return request


def of_nodes_in_pool(
    needs: Needs, rights: Rights, request: calls.Read, _objects: Objects
) -> calls.Read:
    """Check access to the pool and to nodes."""
    require(needs, rights, request.id)
    require(("node:read",), rights)
    return request


def of_jobs_in_pool(
    needs: Needs, rights: Rights, request: calls.Read, _objects: Objects
) -> calls.Read:
    """Check access to the pool and to the jobs in the request's namespace."""
    require(needs, rights, request.id)
    namespace = namespace_of(request)
    if namespace != ALL_NAMESPACES:
        require(("namespace:list-jobs",), rights, namespace)
    return request


def with_plugins[Q: msgspec.Struct](
    needs: Needs, rights: Rights, request: Q, objects: Objects
) -> Q:
    """Check the request's namespace and access to storage plugins."""
    require(("plugin:read",), rights)
    return in_namespace(needs, rights, request, objects)


def of_variable(
    _needs: Needs, rights: Rights, request: calls.Read, _objects: Objects
) -> calls.Read:
    """Check read access to a variable's path."""
    return _on_path(rights, request, request.id, "read")


def of_written_variable(
    _needs: Needs, rights: Rights, request: calls.VariableApply, _objects: Objects
) -> calls.VariableApply:
    """Check write or delete access to a variable's path."""
    operation = "destroy" if request.op == "delete" else "write"
    return _on_path(rights, request, request.path, operation)


def _on_path[Q: msgspec.Struct](permissions: Rights, request: Q, path: str, operation: str) -> Q:
    namespace = namespace_of(request)
    if not permissions.allows_variable(namespace, path, operation):
        raise variable_refusal(operation, namespace, path)
    return request


def of_named_job[Q: msgspec.Struct](
    needs: Needs, rights: Rights, request: Q, objects: Objects
) -> Q:
    """Check the request's namespace, and that the job in its `job_id` or `id` is not a denied run."""
    namespace = namespace_of(request)
    require(needs, rights, namespace)
    _reject_denied_run(rights, namespace, _named_job(request), objects)
    return request


def of_job_runs[Q: msgspec.Struct](needs: Needs, rights: Rights, request: Q, objects: Objects) -> Q:
    """Like `of_named_job`, for calls that start a job's runs or read their output."""
    of_named_job(needs, rights, request, objects)
    namespace = namespace_of(request)
    job_id = _named_job(request)
    job = objects.job(namespace, job_id)
    # Logs outlive a job, so a job that does not exist may have had runs.
    if job is None or job.type in denials.BATCH_TYPES:
        denials.reject_denied_runs(rights, namespace, denials.launcher_of(job_id) or job_id)
    return request


def _named_job(request: Any) -> str:
    return str(request.job_id if hasattr(request, "job_id") else request.id)


def _reject_denied_run(rights: Rights, namespace: str, job_id: str, objects: Objects) -> None:
    if denials.denies_some_runs(rights):
        job = objects.job(namespace, job_id)
        name = denials.launcher_of(job_id) if job is None else denials.runs_rule_name(job)
        denials.reject_denied_runs(rights, namespace, name)


def of_host_volume(needs: Needs, rights: Rights, request: Any, objects: Objects) -> Any:
    """Check the request's namespace, and that no rule denies a volume in its `id`, or its `with` or `name` flag."""
    namespace = namespace_of(request)
    require(needs, rights, namespace)
    flags = getattr(request, "flags", {})
    for volume_id in (request.id, *flags.get("with", "").split(",")):
        if volume := objects.host_volume(namespace, volume_id):
            denials.reject_denied_volume(rights, volume.name)
    if name := flags.get("name"):
        denials.reject_denied_volume(rights, name)
    return request


def of_job(
    needs: Needs, rights: Rights, request: calls.JobWrite, objects: Objects
) -> calls.JobWrite:
    """Check the job's effective namespace (server/workloads/job_admission/admission.py).

    Also check the namespaces of its dependencies, because the job reveals their status.
    """
    job_namespace = _namespace_of_job(request)
    require(needs, rights, job_namespace)
    _reject_denied_run(rights, job_namespace, str(request.job.get("ID") or ""), objects)
    for namespace in _namespaces_of_dependencies(request.job):
        if namespace != job_namespace:
            require(("namespace:read-job",), rights, namespace)
    return request


def of_registered_job(
    needs: Needs, rights: Rights, request: calls.JobWrite, objects: Objects
) -> calls.JobWrite:
    """Like `of_job`, but also check every host volume that the job's groups request."""
    of_job(needs, rights, request, objects)
    if _starts_run(request.job):
        job_id = str(request.job.get("ID") or "")
        denials.reject_denied_runs(
            rights, _namespace_of_job(request), denials.launcher_of(job_id) or job_id
        )
    _require_mounts(rights, request.job)
    _require_csi(rights, request.job, _namespace_of_job(request))
    return request


def _starts_run(job: dict[str, Any]) -> bool:
    """Whether registering a job runs it once. The job has not been validated yet."""
    is_parameterized = job.get("ParameterizedJob") is not None and not job.get("Dispatched")
    is_parent = is_parameterized or job.get("Periodic") is not None
    return job.get("Type") in denials.BATCH_TYPES and not is_parent


def of_scaled_stack(
    needs: Needs, rights: Rights, request: ReleaseScale, objects: Objects
) -> ReleaseScale:
    """Check the namespace, and each job as if it were scaled separately."""
    require(needs, rights, namespace_of(request))
    for change in request.changes:
        _reject_denied_run(rights, namespace_of(request), change.job_id, objects)
    return request


def of_release(
    needs: Needs, rights: Rights, request: ReleaseSubmit, objects: Objects
) -> ReleaseSubmit:
    """Check the release's namespace, and each job as if it were registered by itself."""
    require(needs, rights, namespace_of(request))
    for job in request.jobs:
        of_registered_job(needs, rights, job, objects)
    for job_id in request.removed:
        _reject_denied_run(rights, namespace_of(request), job_id, objects)
    return request


def of_launched_tasks(
    needs: Needs, rights: Rights, request: AcceptCall, _objects: Objects
) -> AcceptCall:
    """Check the framework's namespace, and every host volume that its tasks request."""
    require(needs, rights, namespace_of(request))
    job = {"TaskGroups": [task.get("Group") for task in request.tasks]}
    _require_mounts(rights, job)
    _require_csi(rights, job, namespace_of(request))
    return request


def _require_mounts(permissions: Rights, job: dict[str, Any]) -> None:
    for source, read_only in _host_volumes(job):
        mount = "host_volume:mount-readonly" if read_only else "host_volume:mount-readwrite"
        if not permissions.allows(mount, source):
            raise refusal((mount,), source)


def _require_csi(permissions: Rights, job: dict[str, Any], namespace: str) -> None:
    for group in _dicts(job.get("TaskGroups")):
        volumes = group.get("Volumes")
        requests = _dicts(list(volumes.values()) if isinstance(volumes, dict) else None)
        if any(volume.get("Type") == "csi" for volume in requests):
            require(("namespace:csi-mount-volume",), permissions, namespace)
            require(("plugin:read",), permissions)
        if any(task.get("CSIPluginConfig") is not None for task in _dicts(group.get("Tasks"))):
            require(("namespace:csi-register-plugin",), permissions, namespace)


def of_deregistered_job(
    needs: Needs, rights: Rights, request: calls.JobDeregister, objects: Objects
) -> calls.JobDeregister:
    """Check the request's namespace. Purging a job is a separate capability."""
    if request.purge:
        needs = ("namespace:submit-job", "namespace:purge-job")
    return of_named_job(needs, rights, request, objects)


def _namespace_of_job(request: calls.JobWrite) -> str:
    return request.options.namespace or str(request.job.get("Namespace") or DEFAULT_NAMESPACE)


def _namespaces_of_dependencies(job: dict[str, Any]) -> Iterable[str]:
    """Return the explicit namespaces. Other dependencies are in the job's namespace."""
    for holder in (job, *_dicts(job.get("TaskGroups"))):
        for dependency in _dicts(holder.get("DependsOn")):
            if dependency.get("Namespace"):
                yield str(dependency["Namespace"])


def _host_volumes(job: dict[str, Any]) -> Iterable[tuple[str, bool]]:
    """Return each host volume's source and whether it is read-only. The job has not been validated yet."""
    for group in _dicts(job.get("TaskGroups")):
        volumes = group.get("Volumes")
        for volume in _dicts(list(volumes.values()) if isinstance(volumes, dict) else None):
            if volume.get("Type") != "csi":
                yield str(volume.get("Source") or ""), volume.get("ReadOnly") is True


def _dicts(values: Any) -> Iterable[dict[str, Any]]:
    return (
        [value for value in values if isinstance(value, dict)] if isinstance(values, list) else []
    )


EVENT_NEEDS: dict[str, Capability] = {
    "Alert": "namespace:read-job",
    "Allocation": "namespace:read-job",
    "CSIVolume": "namespace:csi-read-volume",
    "Deployment": "namespace:read-job",
    "Evaluation": "namespace:read-job",
    "HostVolume": "namespace:host-volume-read",
    "Job": "namespace:read-job",
    "JobHealth": "namespace:read-job",
    "Node": "node:read",
    "Operator": "operator:read",
    "Service": "namespace:read-job",
    "Variable": "variables:list",
}
"""The capability that each topic requires in its object's namespace. Other topics require a management token."""


def of_topics(
    _needs: Needs, rights: Rights, request: calls.EventsRead, _objects: Objects
) -> calls.EventsRead:
    """Check each topic's capability in the request's namespace. For all namespaces, events are filtered instead."""
    namespace = namespace_of(request)
    for topic in request.topics:
        if topic == "Service" and isinstance(rights, WorkloadRights):
            # The handler decides, because it depends on acl.restrict_service_lookups.
            continue
        needed = EVENT_NEEDS.get(topic, "management")
        block = needed.partition(":")[0]
        if block not in ("namespace", "variables"):
            require((needed,), rights)
        elif namespace == ALL_NAMESPACES:
            if rights is NOTHING:
                raise refusal((needed,), namespace)
        elif block == "namespace":
            require((needed,), rights, namespace)
        elif not rights.lists_variables(namespace):
            raise variable_refusal("list", namespace, "*")
    return request


def rule_for(needs: Needs) -> Rule[Any]:
    """Return a method's default rule, based on the scope of its first capability."""
    if not needs:
        return by_rows
    block = needs[0].partition(":")[0]
    return _BY_BLOCK.get(block, in_cluster)


_BY_BLOCK: dict[str, Rule[Any]] = {"namespace": in_namespace, "node_pool": of_node_pool}


def may_list_scaling(rights: Rights, namespace: str) -> bool:
    """Whether the caller may read a namespace's scaling policies, directly or through its jobs."""
    if granted(
        ("namespace:list-scaling-policies", "namespace:read-scaling-policy"), rights, namespace
    ):
        return True
    return rights.allows("namespace:list-jobs", namespace) and rights.allows(
        "namespace:read-job", namespace
    )


def of_scaling(_needs: Needs, rights: Rights, request: calls.Read, _objects: Objects) -> calls.Read:
    """Check access to the namespace's scaling policies. For all namespaces, rows are filtered instead."""
    namespace = namespace_of(request)
    if namespace != ALL_NAMESPACES and not may_list_scaling(rights, namespace):
        raise refusal(("namespace:list-scaling-policies",), namespace)
    return request


# -- for the guard ----------------------------------------------------------------------------------------


def token_reader(kind: type[msgspec.Struct]) -> Callable[[Any], str]:
    """Return a function that extracts the token from a request of this type, or "" if there is none."""
    fields = kind.__struct_fields__
    if "token" in fields:
        return lambda request: str(request.token)
    if "options" in fields:
        return lambda request: str(request.options.token)
    return lambda _: ""


def with_real_id(text: str, request: msgspec.Struct, seen: msgspec.Struct) -> str:
    """Replace NO_SUCH_ID in an error message with the ID that the caller sent."""
    for name in seen.__struct_fields__:
        if getattr(seen, name) == NO_SUCH_ID:
            return text.replace(NO_SUCH_ID, str(getattr(request, name)))
    return text
