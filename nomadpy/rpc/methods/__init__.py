"""All RPC methods, in one module per subject. For example, `jobs.LIST` is "Job.List" on the wire."""

from __future__ import annotations

from typing import Any

from nomadpy.rpc.method import AnyMethod
from nomadpy.rpc.methods import (
    access,
    acl,
    allocs,
    client,
    csi,
    deployments,
    evals,
    events,
    faults,
    frameworks,
    host_volumes,
    inspection,
    job_logs,
    job_policies,
    jobs,
    joining,
    keyring,
    logins,
    namespaces,
    node_pools,
    nodes,
    operator,
    proxies,
    quotas,
    recommendations,
    regions,
    scaling,
    scheduler,
    search,
    servers,
    service_registrations,
    status,
    trust,
    usage,
    variables,
)

_SUBJECTS = (
    access,
    acl,
    allocs,
    client,
    csi,
    deployments,
    evals,
    events,
    faults,
    frameworks,
    host_volumes,
    inspection,
    job_logs,
    job_policies,
    jobs,
    joining,
    keyring,
    logins,
    namespaces,
    node_pools,
    nodes,
    operator,
    proxies,
    quotas,
    recommendations,
    regions,
    scaling,
    scheduler,
    search,
    servers,
    service_registrations,
    status,
    trust,
    usage,
    variables,
)

METHODS: dict[str, AnyMethod[Any]] = {
    method.name: method
    for subject in _SUBJECTS
    for method in vars(subject).values()
    if isinstance(method, AnyMethod)
}
