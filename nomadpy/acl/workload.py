"""Workload identity permissions: its job's variables, its namespace's KV store, and what attached policies grant.

Jobs written for Consul send no token, so a task can write every KV key in its namespace that no
attached policy has a rule for, unless one of them denies the namespace. A job that was converted from
another format, such as Compose, gets only the keys that a policy grants.
"""

import re

import msgspec

from nomadpy.acl.compiled import CompiledRights, KeyRules
from nomadpy.acl.permissions import Rights
from nomadpy.models.access.acl import JobACL

OF_JOBS = "nomad/jobs"
RELEASE_SUFFIX = re.compile(r"/~[0-9a-f]{12}\Z")
"""Follows a group's path in the variable that holds the files and secrets of one release."""
_OPERATIONS = ("list", "read")


class Workload(msgspec.Struct, frozen=True):
    """Identifies a task. For a dispatched or periodic job, `job_id` is the parent's ID."""

    namespace: str
    job_id: str
    group: str
    task: str
    is_converted: bool = False
    """Whether its job came from another format, and so was not written for Consul."""

    def has(self, bound: JobACL | None) -> bool:
        """Return whether a workload-bound policy applies to this task. Empty fields match anything."""
        return (
            bound is not None
            and bound.namespace == self.namespace
            and bound.job_id in ("", self.job_id)
            and bound.group in ("", self.group)
            and bound.task in ("", self.task)
        )


class WorkloadRights:
    """A task's permissions. A deny policy cannot revoke access to the task's own variables."""

    management = False

    def __init__(self, workload: Workload, policies: Rights) -> None:
        """policies: the permissions of the policies that are bound to the task."""
        self.namespace = workload.namespace
        self.job_id = workload.job_id
        self._policies = policies
        self._keys = policies.keys if isinstance(policies, CompiledRights) else KeyRules()
        is_denied = isinstance(policies, CompiledRights) and policies.denies_namespace(
            workload.namespace
        )
        self._needs_key_policy = is_denied or workload.is_converted
        # The path that all jobs share, then the job, group and task paths.
        job = f"{OF_JOBS}/{workload.job_id}"
        group = f"{job}/{workload.group}"
        self._group_path = group
        self._paths = {OF_JOBS, job, group, f"{group}/{workload.task}"}

    def allows(self, capability: str, place: str = "") -> bool:
        """See Rights."""
        return self._policies.allows(capability, place)

    def denies_service(self, place: str) -> bool:
        """Return whether an attached policy keeps the task from registering a service that its job declares."""
        return isinstance(self._policies, CompiledRights) and self._policies.denies_service(place)

    def sees_namespace(self, name: str) -> bool:
        """See Rights."""
        return self._policies.sees_namespace(name)

    def allows_variable(self, namespace: str, path: str, operation: str) -> bool:
        """See Rights."""
        is_own_path = path in self._paths or RELEASE_SUFFIX.sub("", path) == self._group_path
        is_implicit = namespace == self.namespace and is_own_path and operation in _OPERATIONS
        return is_implicit or self._policies.allows_variable(namespace, path, operation)

    def lists_variables(self, namespace: str) -> bool:
        """See Rights."""
        return namespace == self.namespace or self._policies.lists_variables(namespace)

    def allows_key(self, namespace: str, key: str, capability: str) -> bool:
        """See Rights."""
        if self._has_default_keys(namespace):
            return self._keys.allows(namespace, key, capability, default=True)
        return self._policies.allows_key(namespace, key, capability)

    def is_granted_key(self, namespace: str, key: str, capability: str) -> bool:
        """Like `allows_key`, but only attached policies count."""
        return self._policies.allows_key(namespace, key, capability)

    def allows_some_key(self, namespace: str, capability: str) -> bool:
        """See Rights."""
        if self._has_default_keys(namespace):
            return self._keys.allows_some(namespace, capability, default=True)
        return self._policies.allows_some_key(namespace, capability)

    def allows_key_tree(self, namespace: str, prefix: str, capability: str) -> bool:
        """See Rights."""
        if self._has_default_keys(namespace):
            return self._keys.allows_tree(namespace, prefix, capability, default=True)
        return self._policies.allows_key_tree(namespace, prefix, capability)

    def _has_default_keys(self, namespace: str) -> bool:
        return namespace == self.namespace and not self._needs_key_policy
