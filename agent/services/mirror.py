"""The interface through which services are also registered in an external catalog."""

from typing import NamedTuple, Protocol

from nomadpy.agent.hooks.base import HookedAlloc
from nomadpy.agent.services.checks import Check
from nomadpy.models.jobs.service import ReportedService, Service


class MirroredService(NamedTuple):
    """A running instance. `task` is "" for a group's service.

    `local_checks` are those of `checks` that the external catalog cannot run, or must not because the job may not reach their target.
    """

    row: ReportedService
    service: Service
    task: str
    checks: list[Check]
    local_checks: list[Check]


class ServiceMirror(Protocol):
    """An external catalog."""

    def put(self, subject: HookedAlloc, services: list[MirroredService]) -> None:
        """Replace an allocation's services. Also called whenever a check's status changes."""
        ...

    def awaited(self, alloc_id: str) -> str:
        """Describe the registration or check that a deployment has to wait for, or return ""."""
        ...

    async def until_removed(self, alloc_id: str) -> None:
        """Wait until the services that the allocation no longer has are deregistered."""
        ...
