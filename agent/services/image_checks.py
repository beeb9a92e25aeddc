"""Present an image's HEALTHCHECK, which the driver runs, as a check of each service that the task provides."""

import hashlib

from nomadpy.agent import task_env
from nomadpy.agent.drivers.base import BuiltInHealth
from nomadpy.agent.services.check_rules import CheckSpec, Outcome
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.service import ReportedService, Service, ServiceCheck

_POLL_NS = 1_000_000_000


def uses_image_checks(alloc: Allocation) -> bool:
    """A job whose deployments ignore checks may run an image whose HEALTHCHECK can never pass."""
    update = task_env.group_of(alloc).update
    return update is None or update.health_check not in ("task_states", "manual")


def image_spec(alloc: Allocation, service: Service, row: ReportedService, task: str) -> CheckSpec:
    """Return the check that follows one task's HEALTHCHECK for one service."""
    return CheckSpec(
        id=hashlib.sha256(f"{row.id}\0{task}".encode()).hexdigest(),
        service=row.service_name,
        alloc=alloc.name,
        task=task,
        from_image=True,
        definition=ServiceCheck(
            name=f"HEALTHCHECK of {task}",
            type="script",
            interval=_POLL_NS,
            strict=True,
            # Docker's first result takes a whole interval. Until then, the service's own checks decide.
            initial_status="passing" if service.checks else "",
        ),
    )


def image_outcome(spec: CheckSpec, health: BuiltInHealth | None) -> Outcome:
    """Translate the driver's latest result, to which it has already applied the retries and start period."""
    if health is None:
        return Outcome(status="success", output="nomad: the image has no HEALTHCHECK")
    output = health.reason or f"nomad: {health.status}"
    if health.status == "unhealthy":
        return Outcome(status="failure", output=output)
    waiting = health.status == "starting" and not spec.definition.initial_status
    return Outcome(status="pending" if waiting else "success", output=output)
