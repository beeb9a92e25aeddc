"""Predict how a job will behave differently here. docs/reference/differences.md has the complete list."""

import re
from collections.abc import Callable, Iterator
from urllib.parse import quote

from nomadpy.acl.permission_cache import SharedRights
from nomadpy.acl.workload import Workload, WorkloadRights
from nomadpy.api_client.client import escaped
from nomadpy.api_client.errors import ignoring_status
from nomadpy.api_client.views import view
from nomadpy.jobspec.findings.blocks import Block
from nomadpy.jobspec.findings.cluster import Cluster
from nomadpy.jobspec.findings.report import findings
from nomadpy.migration.kinds import Setting
from nomadpy.migration.reading import Json, one_of
from nomadpy.models.access.acl import JobACL

_SERVICE_LOOKUP = re.compile(
    r"\bnomadService\s[^}|]{0,200}?[\"`]([\w.-]+)[\"`]\s{0,9}[-|)}](?!\s{0,9}[\"`])"
)
"""The service name is the function's last argument."""


def _tasks(job: Json) -> list[Json]:
    return [task for group in job["TaskGroups"] for task in group["Tasks"]]


def _services(job: Json) -> list[Json]:
    owners = (*job["TaskGroups"], *_tasks(job))
    return [service for owner in owners for service in owner.get("Services") or []]


def _has_bridge(job: Json) -> bool:
    networks = (network for group in job["TaskGroups"] for network in group.get("Networks") or [])
    return any(network.get("Mode") == "bridge" for network in networks)


def _has_private_files(job: Json) -> bool:
    return any(
        template.get("DestPath", "").lstrip("/").startswith(("secrets/", "${NOMAD_SECRETS_DIR}"))
        and not template.get("Envvars")
        for task in _tasks(job)
        for template in task.get("Templates") or []
    ) or any((task.get("Identity") or {}).get("File") or task.get("Vault") for task in _tasks(job))


def _registers_before_prestart(job: Json) -> bool:
    return any(
        group.get("Services") and (task.get("Lifecycle") or {}).get("Hook") == "prestart"
        for group in job["TaskGroups"]
        for task in group["Tasks"]
    )


_KNOWN_DIFFERENCES: tuple[tuple[Callable[[Json], bool], str], ...] = (
    (
        lambda job: any(service.get("Connect") for service in _services(job)),
        "the node's proxy replaces Envoy",
    ),
    (
        _has_bridge,
        "in its bridge network, the hostname is the short allocation ID unless the job sets one, "
        "/etc/hosts lacks the host's entries, and DNS goes through the node",
    ),
    (
        _has_private_files,
        "only the task's user can read secrets/, so a program that switches users cannot",
    ),
    (
        lambda job: any(task["Driver"] == "exec" for task in _tasks(job)),
        "exec tasks run with their user's group instead of root's",
    ),
    (
        lambda job: any(task["Driver"] == "raw_exec" and task.get("User") for task in _tasks(job)),
        "raw_exec tasks with a user get that user's HOME, USER and LOGNAME instead of the agent's",
    ),
    (
        _registers_before_prestart,
        "its group's services are registered only after the prestart tasks",
    ),
    (
        lambda job: job["Type"] in ("system", "sysbatch"),
        "a failed or stopped allocation is replaced on its node",
    ),
    (
        lambda job: job["Type"] == "batch",
        'a task that a drain interrupts runs again on another node, unless you set on_interruption = "fail"',
    ),
)


def known_differences(job: Json) -> Iterator[str]:
    """Yield the differences that follow from the job alone."""
    yield from (text for applies, text in _KNOWN_DIFFERENCES if applies(job))
    templates = (template for task in _tasks(job) for template in task.get("Templates") or [])
    text = "\n".join(template.get("EmbeddedTmpl") or "" for template in templates)
    for name in dict.fromkeys(_SERVICE_LOOKUP.findall(text)):
        yield f'its templates see only this cluster\'s instances of the service "{name}"'
    for name in dict.fromkeys(s["Name"] for s in _services(job) if s.get("Provider") == "nomad"):
        yield f'jobs and proxies that still use the source do not see its service "{name}" here'


def placement_problems(setting: Setting, namespace: str, job: Json) -> list[str]:
    """Describe the groups that no node here could run now. Raises CliError."""
    if namespace in setting.planned["namespace"]:
        namespace = "default"
    # A schedule's own plan places nothing, and an existing job cannot lose its schedule.
    trial_id = f"{job['ID'][:100]}-migration-plan"
    trial = {**job, "ID": trial_id, "Namespace": namespace, "Stop": False}
    trial |= {"Periodic": None, "ParameterizedJob": None}
    failures: Json = {}
    with ignoring_status(400, 403, 500):
        path = f"/v1/job/{escaped(trial_id)}/plan"
        plan = setting.target.put(path, {"Job": trial}, {"namespace": namespace})
        failures = plan.get("FailedTGAllocs") or {}
    awaits_volumes = {
        group["Name"]
        for group in job["TaskGroups"]
        if group.get("Volumes") and setting.planned["volume"]
    }
    return [
        f'group "{name}" cannot be placed here: {_obstacles(job, metrics)}'
        for name, metrics in failures.items()
        if name not in awaits_volumes
    ]


def _obstacles(job: Json, metrics: Json) -> str:
    reasons = [f"no node matches {name}" for name in metrics.get("ConstraintFiltered") or {}]
    reasons += [f"not enough {name}" for name in metrics.get("DimensionExhausted") or {}]
    reasons += [f"the quota is exhausted: {name}" for name in metrics.get("QuotaExhausted") or []]
    datacenters = ", ".join(job.get("Datacenters") or ["*"])
    pool = job.get("NodePool") or "default"
    return "; ".join(reasons) or f'no ready node is in pool "{pool}" and datacenters {datacenters}'


def with_planned_policies(setting: Setting, job: Json, warnings: list[str]) -> list[str]:
    """Correct the server's warnings about variables for the policies that a dry run has not written."""
    after_copy = _AfterCopy(setting, job)
    if not after_copy.policies:
        return warnings
    before, after = findings(job, _NothingReadable()), findings(job, after_copy)
    kept = [warning for warning in warnings if warning in after or warning not in before]
    return list(dict.fromkeys([*kept, *(warning for warning in after if warning not in before)]))


class _NothingReadable(Cluster):
    def task_may_read(self, block: Block, namespace: str, path: str) -> bool:  # noqa: ARG002
        return False


class _AfterCopy(Cluster):
    def __init__(self, setting: Setting, job: Json) -> None:
        self._setting = setting
        self._namespace: str = job["Namespace"]
        self._job_id: str = job["ID"]
        self._compiled = SharedRights()
        self.policies = [
            (view(JobACL, policy["JobACL"]), policy["Rules"])
            for (kind, _, _), policy in setting.planned_objects.items()
            if kind == "policy" and (policy.get("JobACL") or {}).get("Namespace") == self._namespace
        ]

    def task_may_read(self, block: Block, namespace: str, path: str) -> bool:
        workload = Workload(self._namespace, self._job_id, block.group, block.task)
        granted = self._compiled.of(rules for bound, rules in self.policies if workload.has(bound))
        rights = WorkloadRights(workload, granted)
        return rights.allows_variable(namespace or self._namespace, path, "read")

    def variable_exists(self, namespace: str, path: str) -> bool | None:
        if path in self._setting.planned["variable"]:
            return True
        with ignoring_status(400, 403):
            query = {"namespace": namespace or self._namespace}
            return one_of(self._setting.target, f"/v1/var/{quote(path)}", query) is not None
        return None
