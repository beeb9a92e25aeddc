"""Validate a job's `network_policy` block."""

import re
from ipaddress import IPv4Network

from nomadpy.hcl.durations import go_quote
from nomadpy.models.jobs.job import Job

MAX_ENTRIES = 100
"""The limit for `allow_from`, and for `allow` in `egress`."""
_SOURCE = re.compile(r"\*|[A-Za-z0-9-]{1,128}/(\*|[^\s\0*]{1,256})")


def network_policy_errors(job: Job) -> list[str]:
    """Return the block's validation errors."""
    policy = job.network_policy
    if policy is None:
        return []
    sources = policy.allow_from or []
    blocks = (policy.egress.allow if policy.egress else None) or []
    problems = [
        f"{name} has more than {MAX_ENTRIES} entries"
        for name, entries in (("allow_from", sources), ("egress: allow", blocks))
        if len(entries) > MAX_ENTRIES
    ]
    if not sources and policy.egress is None and not policy.isolate:
        problems.append(
            "the block has no effect: set isolate or allow_from, add an egress block, or remove it"
        )
    problems += [
        f'allow_from entries must have the form "NAMESPACE/JOB", "NAMESPACE/*" or "*"; got '
        f"{go_quote(entry)}. Jobs in the same namespace can connect unless isolate is set"
        for entry in sources[:MAX_ENTRIES]
        if not _SOURCE.fullmatch(entry)
    ]
    problems += [
        "egress: allow entries must be IPv4 addresses or CIDR blocks without host bits, such as "
        f'"192.0.2.0/24"; got {go_quote(block)}'
        for block in blocks[:MAX_ENTRIES]
        if not _is_block(block)
    ]
    problems += [
        f"group {go_quote(group.name)} is not in the cluster network, so the policy would not "
        'apply to it; add network { mode = "bridge" }'
        for group in job.task_groups or ()
        if [network.mode for network in group.networks or ()] not in (["bridge"], ["none"])
    ]
    return [f"network_policy: {problem}" for problem in problems]


def _is_block(text: str) -> bool:
    try:
        IPv4Network(text)
    except ValueError:
        return False
    return True
