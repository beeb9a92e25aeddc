"""Decide which identities a task or service has, and the claims that they carry besides the standard ones. Pure.

Default identities are looked up when a token is signed, so a change to the servers' settings needs no new job version.
"""

import re
from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from nomadpy.config.integrations.identities import DefaultIdentity, IdentitySettings
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.jobs.service import Service
from nomadpy.models.jobs.task import Task
from nomadpy.models.jobs.task_blocks import CONSUL_IDENTITY, WorkloadIdentity
from nomadpy.models.nodes.node import Node

_VARIABLE = re.compile(r"\$\{([a-z_]+\.[a-z_]+)\}")


class Subject(msgspec.Struct, frozen=True, kw_only=True):
    """The workload that a token names. `task` is None for a group's service."""

    region: str
    alloc: Allocation
    node: Node
    namespace: Namespace | None
    task: Task | None


def task_identities(
    task: Task, group: TaskGroup, settings: IdentitySettings
) -> list[WorkloadIdentity]:
    """Return the task's own identities, then the default ones that it does not override."""
    declared = [
        identity for identity in (task.identity, *(task.identities or ())) if identity is not None
    ]
    return declared + _missing_defaults(task, group, settings)


def service_identity(
    service: Service, task: Task | None, settings: IdentitySettings
) -> WorkloadIdentity | None:
    """Return the identity that registers a service in an external Consul, or None if it has none."""
    prefix = f"{task.name}-" if task is not None else ""
    name = f"consul-service_{prefix}{service.name}-{service.port_label}"
    if service.identity is not None and service.identity.audience:
        return msgspec.structs.replace(service.identity, name=name)
    return _from_default(name, settings.consul_service) if settings.consul_service else None


def with_exposed_defaults(job: Job, settings: IdentitySettings) -> Job:
    """Add the default identities that tasks see as a file or variable, because clients learn about those from the job."""

    def extended(task: Task, group: TaskGroup) -> Task:
        added = [
            identity
            for identity in _missing_defaults(task, group, settings)
            if identity.env or identity.file
        ]
        if not added:
            return task
        return msgspec.structs.replace(task, identities=[*(task.identities or ()), *added])

    if not any(default.env or default.file for default in _task_defaults(settings)):
        return job
    groups = [
        msgspec.structs.replace(group, tasks=[extended(task, group) for task in group.tasks or ()])
        for group in job.task_groups or ()
    ]
    return msgspec.structs.replace(job, task_groups=groups)


def undefined_claims(job: Job, namespace: Namespace) -> list[str]:
    """Return a warning for each requested extra claim that the namespace does not define."""
    defined = {*(namespace.optional_extra_claims or ()), *(namespace.required_extra_claims or ())}
    return [
        f'task "{task.name}": identity "{identity.name}": extra claim "{claim}" is omitted; add it to '
        f'optional_extra_claims in namespace "{namespace.name}"'
        for group in job.task_groups or ()
        for task in group.tasks or ()
        for identity in (task.identity, *(task.identities or ()))
        if identity is not None
        for claim in identity.extra_claims or ()
        if claim not in defined
    ]


def additional_claims(
    subject: Subject, identity: WorkloadIdentity, settings: IdentitySettings
) -> dict[str, Any]:
    """Return the Vault claims and `extra_claims`. Only operators define claims; a job can only opt in to them."""
    claims: dict[str, Any] = {}
    templates: dict[str, str] = {}
    if (namespace := subject.namespace) is not None:
        optional = namespace.optional_extra_claims or {}
        templates |= {key: optional[key] for key in identity.extra_claims or () if key in optional}
        templates |= namespace.required_extra_claims or {}
    vault = subject.task.vault if subject.task is not None else None
    default = settings.consul_task if identity.name == CONSUL_IDENTITY else None
    if identity.service_name:
        default = settings.consul_service
    elif vault is not None and identity.name == f"vault_{vault.cluster or 'default'}":
        default = settings.vault.get(vault.cluster or "default")
        vault_claims = {"vault_role": vault.role, "vault_namespace": vault.namespace}
        claims |= {key: value for key, value in vault_claims.items() if value}
    if default is not None:
        templates |= default.extra_claims
    if templates:
        values = _variables(subject)
        claims["extra_claims"] = {key: _expand(text, values) for key, text in templates.items()}
    return claims


def _task_defaults(settings: IdentitySettings) -> Iterator[DefaultIdentity]:
    yield from settings.vault.values()
    if settings.consul_task is not None:
        yield settings.consul_task


def _missing_defaults(
    task: Task, group: TaskGroup, settings: IdentitySettings
) -> list[WorkloadIdentity]:
    defaults: dict[str, DefaultIdentity | None] = {}
    if task.consul is not None or group.consul is not None:
        defaults[CONSUL_IDENTITY] = settings.consul_task
    if task.vault is not None:
        cluster = task.vault.cluster or "default"
        defaults[f"vault_{cluster}"] = settings.vault.get(cluster)
    declared = {identity.name for identity in task.identities or ()}
    return [
        _from_default(name, default)
        for name, default in defaults.items()
        if default is not None and name not in declared
    ]


def _from_default(name: str, default: DefaultIdentity) -> WorkloadIdentity:
    return WorkloadIdentity(
        name=name,
        audience=default.aud,
        ttl=default.ttl,
        env=default.env,
        file=default.file,
        filepath=default.filepath,
    )


def _variables(subject: Subject) -> dict[str, str]:
    alloc, node, task = subject.alloc, subject.node, subject.task
    job = alloc.job
    vault = task.vault if task is not None else None
    return {
        "job.region": subject.region,
        "job.namespace": alloc.namespace,
        "job.id": (job.parent_id if job is not None else "") or alloc.job_id,
        "job.node_pool": job.node_pool if job is not None else "",
        "group.name": alloc.task_group,
        "alloc.id": alloc.id,
        "task.name": task.name if task is not None else "",
        "node.id": node.id,
        "node.datacenter": node.datacenter,
        "node.pool": node.node_pool,
        "node.class": node.node_class,
        "vault.cluster": (vault.cluster or "default") if vault is not None else "",
        "vault.namespace": (vault.namespace or "") if vault is not None else "",
        "vault.role": vault.role if vault is not None else "",
    }


def _expand(text: str, values: Mapping[str, str]) -> str:
    """Unknown variables stay as they are, as in Nomad. Values are not expanded again."""
    return _VARIABLE.sub(lambda match: values.get(match[1], match[0]), text)
