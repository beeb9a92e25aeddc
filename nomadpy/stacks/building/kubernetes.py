"""Fit a Kubernetes import to what the cluster already holds."""

from __future__ import annotations

import re
from collections.abc import Iterator

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import ApiError
from nomadpy.api_client.routes.lookups import find
from nomadpy.api_client.routes.variables import read_items
from nomadpy.importers.jobs.stack import Stack
from nomadpy.importers.report import Finding
from nomadpy.importers.source import BLOCKER
from nomadpy.importers.target import Destination
from nomadpy.jobspec.data_mounts import data_mounts
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.stacks.cluster import supports_release_files
from nomadpy.stacks.deployed import read_stack
from nomadpy.stacks.release_files import imported_paths, with_release_variables

_CREDENTIAL = re.compile(r"pass|secret|key|token|cookie|salt|cluster.?id", re.IGNORECASE)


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
    """Yield a blocker for each job with a volume whose passwords or keys change. Raises CliError.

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
            if changed:
                reason = (
                    f"the value of {', '.join(changed)} changes, but the data in its volume may need the deployed one; "
                    "if the chart generates it at random, set it in the chart's values. "
                    f"The deployed values are in the variable {path}"
                )
                yield Finding(f'job "{job.id}"', "", BLOCKER, reason)


def with_versioned_secrets(client: Client, stack: Stack) -> Stack:
    """Make the Secrets part of the release, so that a rollback restores them. Raises CliError."""
    namespaces = {job.namespace for job in stack.jobs}
    # Only a stack in one namespace has releases.
    if len(namespaces) > 1 or not any(variable.imported for variable in stack.variables):
        return stack
    if not supports_release_files(client, namespaces.pop()):
        return stack
    return with_release_variables(
        client, stack, lambda: SystemEntropy().token_bytes(6).hex(), client.warn
    )
