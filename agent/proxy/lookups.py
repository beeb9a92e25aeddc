"""Decide which namespaces' services a caller may find by name, when the servers restrict lookups. Pure."""

from nomadpy.agent.proxy.table import Resident, Table, may_connect
from nomadpy.models.network.policy import Profile
from nomadpy.models.nodes.proxy import ProxiedService

ALL = "*"


def readable(table: Table, caller: Resident | None) -> frozenset[str] | None:
    """Return the namespaces that a caller may look up; None means all.

    caller: None if the request came from no allocation's own network. Tasks share their allocation's network, so it gets what any
    of them may read.
    """
    if table.lookups is None:
        return None
    if caller is None:
        return None if ALL in table.unattributed else frozenset(table.unattributed)
    grants = {
        (grant.job, grant.group, grant.task): grant.readable
        for grant in table.lookups
        if grant.namespace == caller.namespace
    }
    namespaces = {caller.namespace}
    job, group = caller.job, caller.group
    for task in caller.tasks:
        scopes = ((job, group, task), (job, group, ""), (job, "", ""), ("", "", ""))
        # The narrowest grant already includes the policies of the wider ones.
        namespaces.update(next((grants[scope] for scope in scopes if scope in grants), ()))
    return frozenset(namespaces)


def policy_names(caller: Resident | None) -> frozenset[str]:
    """Return the `allow_from` entries that match a caller. A job that lists one lets the caller resolve its services."""
    if caller is None:
        return frozenset()
    return frozenset(Profile(namespace=caller.namespace, job=caller.job).names)


def may_find(table: Table, caller: Resident | None, service: ProxiedService) -> bool:
    """Whether a caller may reach a service by name. A service that lists the caller in `allow` has granted that itself."""
    namespaces = readable(table, caller)
    if namespaces is None or service.namespace in namespaces:
        return True
    return service.allow is not None and may_connect(service, caller.identity if caller else "")
