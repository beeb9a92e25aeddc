"""Apply the `nomadpy.health` tag, which changes what a service's failing checks mean for its job. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from nomadpy.models.jobs.service import ServiceRegistration
from nomadpy.models.network.service_tags import ELECTED_TAG
from nomadpy.models.nodes.node import is_suspect
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import SERVICE_DETAILS

ANY, WARN, IGNORE = ELECTED_TAG, "nomadpy.health=warn", "nomadpy.health=ignore"
TAGS = frozenset((ANY, WARN, IGNORE))


def outage(snapshot: Snapshot, rows: Sequence[ServiceRegistration]) -> str:
    """Describe a service that needs one passing instance and has none, or return ""."""
    tagged = [row for row in rows if ANY in (row.tags or ())]
    # A silent node's results are from before it was lost.
    current = [row for row in tagged if not is_suspect(snapshot.node(row.node_id))]
    served = {row.service_name for row in current if row.status != "failure"}
    for row in tagged:
        if row.service_name not in served:
            return f'no instance of service "{row.service_name}" passes {_checks(snapshot, row)}'
    return ""


def warning(snapshot: Snapshot, rows: Sequence[ServiceRegistration]) -> str:
    """Describe a failing check that only degrades the job, or return ""."""
    for row in rows:
        if row.status == "failure" and WARN in (row.tags or ()):
            return f'service "{row.service_name}" is failing {_checks(snapshot, row)}'
    return ""


def _checks(snapshot: Snapshot, row: ServiceRegistration) -> str:
    stored = snapshot.rows(SERVICE_DETAILS).get((row.namespace, row.id))
    checks = stored.details.checks if stored else ()
    names = [f'"{check.name}"' for check in checks if check.status == "critical"]
    if not names:
        return "its checks"
    return f"the check{'s' * (len(names) > 1)} {', '.join(names)}"
