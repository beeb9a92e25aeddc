"""Give containers without a memory limit the most that is safe for the node and the namespace's quota."""

from collections.abc import Iterable

from nomadpy.importers.model import Container
from nomadpy.importers.stack_storage import Deployed
from nomadpy.importers.target import RESERVED_MB, Cluster

DEFAULT_RESERVATION_MB = 300
"""A deployed service that reserves this much keeps doing so, because a change would replace it."""
IDLE_RESERVATION_MB = 64
_BORROWER_OOM_SCORE = 1000
"""The kernel kills these tasks first, until their node has ranked them; see agent/protection/ranking.py."""


def limit_memory(
    containers: Iterable[Container], cluster: Cluster, deployed: Deployed | None = None
) -> str:
    """Set the missing limits. Returns the end of a sentence that describes them, or "" if none was missing."""
    deployed = deployed or Deployed()
    unlimited = [container for container in containers if container.memory_limit_mb < 0]
    borrow_mb, former_mb = cluster.borrow_mb, cluster.former_borrow_mb
    if former_mb and any(deployed.limits_mb.get(task.name) == former_mb for task in unlimited):
        borrow_mb = former_mb
    for container in unlimited:
        if borrow_mb:
            deployed_mb = deployed.reserved_mb.get(container.name)
            default_mb = deployed_mb if deployed_mb == DEFAULT_RESERVATION_MB else None
            container.memory_mb = container.memory_mb or default_mb or IDLE_RESERVATION_MB
            container.memory_limit_mb, container.borrows = max(borrow_mb, container.memory_mb), True
            container.options["oom_score_adj"] = _BORROWER_OOM_SCORE
        else:
            container.memory_mb = container.memory_limit_mb = max(RESERVED_MB, container.memory_mb)
    if not unlimited:
        return ""
    effect = (
        f"can use up to {borrow_mb} MiB, and can be killed if its node runs out of memory"
        if borrow_mb
        else f"reserves {RESERVED_MB} MiB and is limited to that"
    )
    return f"{effect}: {', '.join(container.name for container in unlimited)}"
