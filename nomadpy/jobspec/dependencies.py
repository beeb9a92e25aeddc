"""Resolve and validate a job's dependencies, and detect cycles. Pure.

scheduler/dependencies.py determines whether a dependency is satisfied.
"""

from collections.abc import Callable, Iterable, Iterator

from nomadpy.hcl.durations import go_quote
from nomadpy.models.jobs.job import Dependency, Job, TaskGroup, find_group

COMPLETE, HEALTHY, RUNNING = "complete", "healthy", "running"
CONDITIONS = (COMPLETE, HEALTHY, RUNNING)
FAIL, RUN, WAIT = "fail", "run", "wait"
ON_FAILURE = (FAIL, RUN, WAIT)
MAX_DEPENDENCIES = 200
"""The limit per job, including its groups."""
BATCH_TYPES = ("batch", "sysbatch")
DEPENDENCIES_FORMAT = 7
"""The first log format that supports job dependencies and child job queues."""

JobKey = tuple[str, str]
"""Namespace and job ID."""
FindJob = Callable[[str, str], Job | None]


def target_of(job: Job, dependency: Dependency) -> JobKey:
    """Return the job that a dependency refers to."""
    return dependency.namespace or job.namespace, dependency.job or job.id


def all_dependencies(job: Job) -> Iterator[tuple[str, Dependency]]:
    """Return every dependency with its group, or "" at the job level."""
    for dependency in job.depends_on or ():
        yield "", dependency
    for group in job.task_groups or ():
        for dependency in group.depends_on or ():
            yield group.name, dependency


def targets(job: Job) -> list[JobKey]:
    """Return the distinct other jobs that a job depends on."""
    unique = dict.fromkeys(target_of(job, dependency) for _, dependency in all_dependencies(job))
    unique.pop((job.namespace, job.id), None)
    return list(unique)


def dependency_errors(job: Job) -> list[str]:
    """Validate a job's dependencies without looking at other jobs."""
    number = sum(1 for _ in all_dependencies(job))
    if number > MAX_DEPENDENCIES:
        return [f"job has {number} dependencies, more than the limit of {MAX_DEPENDENCIES}"]
    problems: list[str] = []
    seen: set[tuple[str, JobKey, str, str]] = set()
    for holder, dependency in all_dependencies(job):
        where = f"Task group {holder}: depends_on" if holder else "depends_on"
        target = target_of(job, dependency)
        key = (holder, target, dependency.group, dependency.service)
        if key in seen:
            problems.append(f"{where}: {_describe_target(job, dependency)} is listed twice")
        seen.add(key)
        problems += (f"{where}: {problem}" for problem in _problems(job, holder, dependency))
    return problems


def _problems(job: Job, holder: str, dependency: Dependency) -> Iterator[str]:
    if dependency.condition and dependency.condition not in CONDITIONS:
        yield f'condition {go_quote(dependency.condition)} must be "complete", "healthy", or "running"'
    if dependency.on_failure and dependency.on_failure not in ON_FAILURE:
        yield f'on_failure {go_quote(dependency.on_failure)} must be "fail", "run", or "wait"'
    if dependency.service and dependency.condition not in ("", HEALTHY):
        yield f'waiting for service {go_quote(dependency.service)} requires the condition "healthy"'
    if target_of(job, dependency) != (job.namespace, job.id):
        return
    if not holder:
        yield "a job cannot depend on itself; specify another job"
    elif not dependency.group:
        yield "specify a job, or set `group` to another group in this job"
    elif dependency.group == holder:
        yield "a group cannot depend on itself"
    elif find_group(job, dependency.group) is None:
        yield f"this job has no group {go_quote(dependency.group)}"
    elif dependency.condition == COMPLETE and job.type not in BATCH_TYPES:
        yield f'groups in a {job.type} job never complete; use the condition "healthy" or "running"'


def _describe_target(job: Job, dependency: Dependency) -> str:
    name = go_quote(dependency.job or job.id)
    return f"job {name}" + (f" group {go_quote(dependency.group)}" if dependency.group else "")


# -- cycles -----------------------------------------------------------------------------------------

_Node = tuple[str, str, str, str]
"""Namespace, job, group and scope: `all` (every group), `group` (one group) or `job` (the job-level dependencies)."""


def find_cycle(job: Job, find: FindJob) -> str:
    """Return the cycle that registering `job` would create, as `a -> b -> a`, or "".

    find: looks up other registered jobs. The cost is proportional to the job's transitive dependencies.
    """
    job_key = (job.namespace, job.id)

    def known(namespace: str, job_id: str) -> Job | None:
        return job if (namespace, job_id) == job_key else find(namespace, job_id)

    done: set[_Node] = set()
    # A chain may exceed Python's recursion limit.
    path: list[_Node] = [(*job_key, "", "all")]
    ahead: list[Iterator[_Node]] = [_next(path[0], known)]
    on_path = {path[0]}
    while ahead:
        node = next(ahead[-1], None)
        if node is None:
            ahead.pop()
            on_path.discard(path[-1])
            done.add(path.pop())
        elif node in on_path:
            return _format_cycle([*path[path.index(node) :], node], job)
        elif node not in done:
            path.append(node)
            on_path.add(node)
            ahead.append(_next(node, known))
    return ""


def _next(node: _Node, find: FindJob) -> Iterator[_Node]:
    namespace, job_id, name, part = node
    job = find(namespace, job_id)
    if job is None:
        return
    if part == "all":
        for group in job.task_groups or ():
            yield namespace, job_id, group.name, "group"
        return
    dependencies: Iterable[Dependency] | None = job.depends_on
    if part == "group":
        yield namespace, job_id, "", "job"
        group_of: TaskGroup | None = find_group(job, name)
        dependencies = group_of.depends_on if group_of is not None else None
    for dependency in dependencies or ():
        yield (
            *target_of(job, dependency),
            dependency.group,
            "group" if dependency.group else "all",
        )


def _format_cycle(cycle: list[_Node], job: Job) -> str:
    """Format the jobs in a cycle, including groups if the cycle is within one job."""
    same_job = len({node[:2] for node in cycle}) == 1
    names: list[str] = []
    for namespace, job_id, group, _ in cycle:
        if same_job and not group:
            continue
        name = job_id if namespace == job.namespace else f"{namespace}/{job_id}"
        name += f".{group}" if same_job else ""
        if not names or names[-1] != name:
            names.append(name)
    if names[0] != names[-1]:
        names.append(names[0])
    return " -> ".join(names)


def cycle_error(job: Job, find: FindJob) -> list[str]:
    """Return a list with the cycle's error message, if there is one."""
    if next(all_dependencies(job), None) is None:
        return []
    cycle = find_cycle(job, find)
    return [f"depends_on runs in a circle: {cycle}; take one of these out"] if cycle else []
