"""Apply the `nomadpy.health` tag, which changes what a service's failing checks mean for its job. Pure."""

from collections.abc import Sequence

from nomadpy.models.job_owner import owning_database
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.service import ServiceRegistration
from nomadpy.models.network.service_tags import ELECTED_TAG
from nomadpy.models.nodes.node import is_suspect
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import SERVICE_DETAILS

ANY, WARN, IGNORE = ELECTED_TAG, "nomadpy.health=warn", "nomadpy.health=ignore"
TAGS = frozenset((ANY, WARN, IGNORE))


def outage(snapshot: Snapshot, job: Job, rows: Sequence[ServiceRegistration]) -> str:
    """Describe a service that needs one passing instance and has none, or return ""."""
    tagged = [row for row in rows if ANY in (row.tags or ())]
    current = [row for row in tagged if _is_current(snapshot, row)]
    served = {row.service_name for row in current if row.status != "failure"}
    for row in tagged:
        if row.service_name not in served:
            if owning_database(job) is not None:
                return "the database has no primary"
            return f'no instance of service "{row.service_name}" passes {_checks(snapshot, row)}'
    return ""


def silent_node(snapshot: Snapshot, rows: Sequence[ServiceRegistration]) -> str:
    """Describe the silent node that had the elected instance, or return ""."""
    for row in rows:
        node = snapshot.node(row.node_id)
        if node and is_suspect(node) and ANY in (row.tags or ()) and row.status != "failure":
            return f'node "{node.name}" is not responding'
    return ""


def warning(snapshot: Snapshot, rows: Sequence[ServiceRegistration]) -> str:
    """Describe a check that only degrades the job, or return ""."""
    tagged = [row for row in rows if ANY in (row.tags or ())]
    passing = {row.service_name for row in tagged if not row.status and _is_current(snapshot, row)}
    for row in tagged:
        # A pending check is no outage yet, but it does not show that the instance was elected.
        if row.service_name not in passing:
            return f'no instance of service "{row.service_name}" has passed its checks yet'
    for row in rows:
        if row.status == "failure" and WARN in (row.tags or ()):
            return f'service "{row.service_name}" is failing {_checks(snapshot, row)}'
    return ""


def _is_current(snapshot: Snapshot, row: ServiceRegistration) -> bool:
    """A silent node's results are from before it was lost."""
    node = snapshot.node(row.node_id)
    return not (is_suspect(node) or (node and node.status in ("down", "disconnected")))


def _checks(snapshot: Snapshot, row: ServiceRegistration) -> str:
    stored = snapshot.rows(SERVICE_DETAILS).get((row.namespace, row.id))
    checks = stored.details.checks if stored else ()
    names = [f'"{check.name}"' for check in checks if check.status == "critical"]
    if not names:
        return "its checks"
    return f"the check{'s' if len(names) > 1 else ''} {', '.join(names)}"
