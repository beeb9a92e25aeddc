"""Fit a Kubernetes import to what the cluster already holds."""

import copy
import re
from collections.abc import Iterator

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import ApiError
from nomadpy.api_client.routes.lookups import find
from nomadpy.api_client.routes.variables import read_items
from nomadpy.importers.jobs.stack import TEMPLATE_HASH_KEY, JobText, Stack
from nomadpy.importers.report import Finding
from nomadpy.importers.source import BLOCKER
from nomadpy.importers.target import Destination
from nomadpy.jobspec.data_mounts import data_mounts
from nomadpy.models.jobs.health import UNHEALTHY
from nomadpy.models.jobs.stack_meta import FRESH_CONTAINERS_KEY
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.stacks.data_changes import replaces_allocations
from nomadpy.stacks.deployed import read_stack
from nomadpy.stacks.jobs import stack_jobs
from nomadpy.stacks.release_files import imported_paths, with_release_variables
from nomadpy.stacks.requests import Row

_CREDENTIAL = re.compile(r"pass|secret|key|token|cookie|salt|cluster.?id", re.IGNORECASE)
_OWN_META = "nomadpy_"


def read_destination(client: Client, name: str, namespace: str) -> Destination:
    """Return what the stack with this name finds in a namespace. Raises CliError."""
    try:
        row = find(client, f"/v1/namespace/{escaped(namespace)}", namespace)
    except ApiError as error:
        if error.code != 403:
            raise
        may_borrow = False
    else:
        if row is None:
            return Destination()
        # Quotas do not count borrowed memory, and teams cannot borrow.
        may_borrow = not (row.get("Quota") or row.get("Team"))
    state = read_stack(client, namespace, name)
    return Destination(
        volumes=state.deployed().volumes,
        mounts={job.id: data_mounts(job) for job in state.specs},
        started=frozenset(job.id for job in state.specs if job.stable or job.status != "pending"),
        may_borrow=may_borrow,
    )


def changed_credentials(client: Client, stack: Stack) -> Iterator[Finding]:
    """Yield a blocker for each changed password or key of a job with a volume. Raises CliError.

    `helm template` cannot look up the deployed Secrets, so many charts generate new ones on every run.
    """
    for namespace in sorted({new.namespace for new in stack.variables if new.imported}):
        jobs = {job.id: job for job in read_stack(client, namespace, stack.name).specs}
        for new in stack.variables:
            job = jobs.get(new.job) if new.namespace == namespace else None
            if job is None or not any(mount.kind == "volume" for mount in data_mounts(job)):
                continue
            path = next(iter(imported_paths(job)), new.imported_path)
            old = read_items(client, path, namespace, optional=True)
            changed = [
                item
                for item, value in sorted(new.imported.items())
                if old.get(item, value) != value
                # An item is named SECRET__KEY. Several lines are a configuration file or a certificate.
                and _CREDENTIAL.search(item.partition("__")[2])
                and "\n" not in value.strip()
            ]
            for item in changed:
                reason = (
                    "its value changes, but the data in the job's volume may need the deployed one; "
                    "if the chart generates it at random, set it in the chart's values. "
                    f"The deployed values are in the variable {path}"
                )
                yield Finding(f'job "{job.id}"', item, BLOCKER, reason)


def keep_unchanged_pods(client: Client, stack: Stack) -> tuple[Stack, list[Finding]]:
    """Leave a pod running if its template is unchanged. Raises CliError.

    Returns the stack, and a blocker for each such pod that must be replaced anyway and would lose an emptyDir.
    """
    jobs, blockers = {(job.namespace, job.id): job for job in stack.jobs}, []
    for namespace in sorted({job.namespace for job in stack.jobs}):
        deployed = read_stack(client, namespace, stack.name).jobs
        stubs = stack_jobs(client, stack.name, namespace) if deployed else []
        # A failing pod may need the variables of a new Service.
        failing = {stub.id for stub in stubs if stub.health and stub.health.state in UNHEALTHY}
        for job_id, old in deployed.items():
            new = jobs.get((namespace, job_id))
            if new is None or job_id in failing or old.get("Periodic") or old.get("Stop"):
                continue
            if not _may_have_same_template(_group(old), _group(new.job)):
                continue
            kept = _as_started(new, old)
            path, body = f"/v1/job/{escaped(job_id)}/plan", {"Job": kept.job, "Diff": True}
            try:
                plan = client.put(path, body, {"namespace": namespace})
            except ApiError:
                # Applying the stack plans the job again, and reports the error.
                continue
            if not replaces_allocations(plan):
                jobs[namespace, job_id] = kept
            elif old["Status"] == "running" and _loses_empty_dir(_group(old)):
                reason = (
                    "its pod template is unchanged, so Kubernetes would keep its pods, but here a change to "
                    "their ConfigMaps, Secrets or Services replaces them and deletes their emptyDir volumes"
                )
                blockers.append(Finding(f'job "{job_id}"', f"{job_id}.emptyDir", BLOCKER, reason))
    return stack._replace(jobs=list(jobs.values())), blockers


def _group(job: Row) -> Row:
    group: Row = job["TaskGroups"][0]
    return group


def _labels(group: Row) -> dict[str, str]:
    meta = group.get("Meta") or {}
    return {key: value for key, value in meta.items() if not key.startswith(_OWN_META)}


def _may_have_same_template(old: Row, new: Row) -> bool:
    """Without a stored hash, only the labels are compared here, and the job's plan shows any other change."""
    if digest := (old.get("Meta") or {}).get(TEMPLATE_HASH_KEY):
        return bool(digest == new["Meta"][TEMPLATE_HASH_KEY])
    return _labels(new).items() <= _labels(old).items()


def _as_started(job: JobText, deployed: Row) -> JobText:
    """Return a job with the values that a pod gets only when it starts: its labels, hostname and Service variables."""
    document = copy.deepcopy(job.job)
    group, old = _group(document), _group(deployed)
    if FRESH_CONTAINERS_KEY not in deployed["Meta"]:
        del document["Meta"][FRESH_CONTAINERS_KEY]
    own = {key: value for key, value in group["Meta"].items() if key.startswith(_OWN_META)}
    if TEMPLATE_HASH_KEY not in (old.get("Meta") or {}):
        del own[TEMPLATE_HASH_KEY]
        for network, earlier in zip(group["Networks"], old.get("Networks") or (), strict=False):
            is_default = "${" in (hostname := network.get("Hostname") or "") or hostname == job.id
            if is_default and not earlier.get("Hostname"):
                network["Hostname"] = ""
    group["Meta"] = _labels(old) | own
    environments = {task["Name"]: task.get("Env") or {} for task in old["Tasks"]}
    for task in group["Tasks"]:
        env = task.get("Env") or {}
        links = _service_links(env)
        task["Env"] = _service_links(environments.get(task["Name"], {})) | {
            name: value for name, value in env.items() if name not in links
        }
    return job._replace(job=document)


def _service_links(env: dict[str, str]) -> dict[str, str]:
    """Return the variables that describe the namespace's Services."""
    hosts = [
        name
        for name, value in env.items()
        if name == f"{value.upper().replace('-', '_')}_SERVICE_HOST"
    ]
    ports = [f"{name.removesuffix('HOST')}PORT" for name in hosts]
    return {name: env[name] for name in (*hosts, *ports) if name in env}


def _loses_empty_dir(group: Row) -> bool:
    """Only a stored hash proves that the template is unchanged. An emptyDir is mounted from the allocation's directory."""
    binds = (bind for task in group["Tasks"] for bind in task["Config"].get("volumes") or ())
    has_hash = TEMPLATE_HASH_KEY in (group.get("Meta") or {})
    return has_hash and any(bind.startswith("../") for bind in binds)


def with_versioned_secrets(client: Client, stack: Stack) -> Stack:
    """Make the Secrets part of the release, so that a rollback restores them. Raises CliError."""
    namespaces = {job.namespace for job in stack.jobs}
    # Only a stack in one namespace has releases.
    if len(namespaces) > 1 or not any(variable.imported for variable in stack.variables):
        return stack
    return with_release_variables(
        client, stack, lambda: SystemEntropy().token_bytes(6).hex(), client.warn
    )
