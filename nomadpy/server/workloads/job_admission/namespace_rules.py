"""Check a job against its namespace's rules for task drivers, network modes, node pools, ports and
hostnames.

Rules are checked when a job is registered, planned, validated or reverted. Tightening a rule
does not affect running jobs.
"""

import json
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

from nomadpy.acl.compiled import glob_matches
from nomadpy.acl.host_rules import host_rule_error
from nomadpy.models.access.namespace import ClaimRules, Namespace, Places
from nomadpy.models.envelope import DEFAULT_NAMESPACE
from nomadpy.models.jobs.job import Job
from nomadpy.models.nodes.host_ports import host_names, port_range, proxy_ports, static_ports
from nomadpy.models.nodes.node import DEFAULT_POOL
from nomadpy.server.workloads.job_admission.teams import team_errors

HOST = "host"
"""The network mode of a network block that names none."""
FIRST_UNPRIVILEGED_PORT = 1024


def with_default_pool(raw: dict[str, Any], namespace: Namespace | None) -> dict[str, Any]:
    """Return the submitted job, with the namespace's default node pool if it has none."""
    pools = namespace.node_pool_configuration if namespace is not None else None
    if pools is None or not pools.default or raw.get("NodePool"):
        return raw
    return {**raw, "NodePool": pools.default}


def rule_errors(job: Job, namespace: Namespace, *, restrict_privileged: bool = False) -> list[str]:
    """Return every rule violation, using Nomad's wording where it exists.

    restrict_privileged: the server setting `restrict_privileged_ports`.
    """
    errors = team_errors(job, namespace)
    capabilities = namespace.capabilities
    groups = job.task_groups or []
    if capabilities is not None:
        drivers = [task.driver for group in groups for task in group.tasks or ()]
        modes = [network.mode or HOST for group in groups for network in group.networks or ()]
        disabled = list(capabilities.disabled_task_drivers or ())
        if "exec" in disabled and not capabilities.enabled_task_drivers:
            # These can run any command in the same sandbox.
            disabled += ["java", "qemu"]
        errors += _not_allowed(
            "task driver",
            _disallowed(drivers, capabilities.enabled_task_drivers, disabled),
            namespace.name,
        )
        errors += _not_allowed(
            "group network mode",
            _disallowed(
                modes, capabilities.enabled_network_modes, capabilities.disabled_network_modes
            ),
            namespace.name,
        )
    pools = namespace.node_pool_configuration
    if pools is not None and not allows(pools, job.node_pool):
        errors.append(
            f'node pool "{job.node_pool}" is not allowed in namespace "{namespace.name}"; {_allowed_pools_hint(pools)}'
        )
    errors += _claim_errors(job, namespace, restrict_privileged=restrict_privileged)
    return errors


def _claim_errors(job: Job, namespace: Namespace, *, restrict_privileged: bool) -> Iterator[str]:
    rejected = f'is not allowed in namespace "{namespace.name}"'
    rules = namespace.port_configuration or ClaimRules()
    by_servers = restrict_privileged and namespace.name != DEFAULT_NAMESPACE
    restricted = (by_servers or namespace.team) and rules.allowed is None
    cause = "the servers set restrict_privileged_ports" if by_servers else "it belongs to a team"
    ports: list[tuple[str, int]] = []
    # Every run of a job is checked, and most namespaces have no rules for ports.
    if restricted or namespace.port_configuration is not None:
        ports += [("static", port) for port in static_ports(job)]
        ports += dict.fromkeys(("proxy", port) for _, port in proxy_ports(job))
    for kind, port in ports:
        if reason := _violated_rule(rules, port, lambda entry, port: port in port_range(entry)):
            yield f"{kind} port {port} {rejected}: {reason}"
        elif restricted and port < FIRST_UNPRIVILEGED_PORT:
            yield (
                f"{kind} port {port} {rejected}: {cause}. Use a port of "
                f"{FIRST_UNPRIVILEGED_PORT} or above, or ask an operator to list it in the namespace's port_config, or with `namespace apply -ports`"
            )
    yield from filter(None, (host_rule_error(namespace, name) for name in host_names(job)))


def _violated_rule[T](rules: ClaimRules, claim: T, matches: Callable[[str, T], bool]) -> str:
    """The rule that rejects a claim, or ""."""
    for entry in rules.denied or ():
        if matches(entry, claim):
            return f"it denies {entry}"
    if rules.allowed is None or any(matches(entry, claim) for entry in rules.allowed):
        return ""
    return f"it allows only {', '.join(rules.allowed)}" if rules.allowed else "it allows none"


def allows(pools: Places, name: str) -> bool:
    """Whether jobs may use a node pool. The namespace's default one is always allowed."""
    if name == (pools.default or DEFAULT_POOL):
        return True
    if pools.allowed is not None:
        return any(glob_matches(pattern, name) for pattern in pools.allowed)
    return not any(glob_matches(pattern, name) for pattern in pools.denied or ())


def _disallowed(
    used: Iterable[str], enabled: Sequence[str] | None, disabled: Sequence[str] | None
) -> list[str]:
    allowed, denied = frozenset(enabled or ()), frozenset(disabled or ())
    return [
        name for name in dict.fromkeys(used) if (allowed and name not in allowed) or name in denied
    ]


def _not_allowed(kind: str, rejected: list[str], namespace: str) -> list[str]:
    if not rejected:
        return []
    names = [json.dumps(name, ensure_ascii=False) for name in rejected]
    if len(names) == 1:
        return [f'used {kind} {names[0]} is not allowed in namespace "{namespace}"']
    return [f'used {kind}s [{" ".join(names)}] are not allowed in namespace "{namespace}"']


def _allowed_pools_hint(pools: Places) -> str:
    """Describe the node pools that can be used instead."""
    if pools.allowed is None:
        return f"allowed pools: all except {', '.join(pools.denied or ())}"
    return (
        "allowed pools: "
        f"{', '.join(dict.fromkeys((pools.default or DEFAULT_POOL, *pools.allowed)))}"
    )
