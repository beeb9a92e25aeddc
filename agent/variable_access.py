"""Explain how to grant a job access to a variable that its task was not allowed to read."""

import json
import shlex

from nomadpy.models.allocations.allocation import Allocation


def explain_denial(alloc: Allocation, path: str, namespace: str) -> str:
    """Return an error message with the ACL policy that allows the read and the command that applies it.

    `namespace` is the variable's namespace, which may differ from the job's.
    """
    # A dispatched or periodic job runs with the identity of its parent.
    job_id = (alloc.job.parent_id if alloc.job is not None else "") or alloc.job_id
    rule = f'path {_quoted(path)} {{ capabilities = ["read"] }}'
    policy = f"namespace {_quoted(namespace)} {{ variables {{ {rule} }} }}"
    binding = shlex.join(["-namespace", alloc.namespace, "-job", job_id])
    return (
        f"Permission denied: job {_quoted(job_id)} cannot read variable {_quoted(path)}"
        f" in namespace {_quoted(namespace)}. To allow it, save the policy `{policy}` to a file"
        f" and run `nomadpy acl policy apply {binding} NAME FILE`"
    )


def _quoted(text: str) -> str:
    return json.dumps(text, ensure_ascii=False)
