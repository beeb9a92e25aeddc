"""Run Helm's hooks on the occasions and in the order that Helm does."""

from nomadpy.importers.kubernetes.objects import helm_hooks
from nomadpy.importers.kubernetes.services import Targets
from nomadpy.importers.model import Wait, Workload
from nomadpy.importers.source import Field


def due_workloads(documents: list[Field], action: str) -> list[Field]:
    """Return the workloads that Helm would create, and report the others. action: `install` or `upgrade`."""
    due = []
    for document in documents:
        hooks = helm_hooks(document["metadata"])
        if hooks and hooks.isdisjoint((f"pre-{action}", f"post-{action}")):
            document.omit(f"this import is an {action}, for which Helm does not run this hook")
        else:
            due.append(document)
    return due


def order_hooks(targets: Targets, action: str) -> None:
    """Make each job wait for the hooks that Helm completes before it.

    As in Helm without --wait, later hooks do not wait for the other workloads, which may need them to become ready.
    """
    jobs = [job for job, _ in targets]
    positions = [_position(job, action) for job in jobs]
    for (hook, pod), position in zip(targets, positions, strict=True):
        if not helm_hooks(hook.origin["metadata"]) or hook.type != "batch" or hook.schedule:
            continue
        hook.origin.differs("the hook runs again only when it has changed")
        if pod.needs_api:
            # It cannot succeed, and the application may not need it.
            continue
        for job, other in zip(jobs, positions, strict=True):
            if other <= position or job.schedule:
                continue
            if job.namespace == hook.namespace:
                job.groups[0].waits.append(Wait(hook.id, "complete"))
            else:
                hook.origin.blocks("jobs in other namespaces do not wait for this hook")


def _position(job: Workload, action: str) -> tuple[int, int, str]:
    """Helm runs the hooks of a phase one at a time, by weight and then by name."""
    metadata = job.origin["metadata"]
    if not (hooks := helm_hooks(metadata)):
        return 1, 0, ""
    weight = metadata["annotations"]["helm.sh/hook-weight"].text().strip()
    is_number = weight.removeprefix("-").isdecimal() and len(weight) < 19
    return 0 if f"pre-{action}" in hooks else 2, int(weight) if is_number else 0, job.id
