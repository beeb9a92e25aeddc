"""Find out which declared ports a service without a health check has not opened."""

import contextlib

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.routes.lookups import readable
from nomadpy.api_client.views import views
from nomadpy.models.allocations.allocation import AllocationListStub
from nomadpy.models.jobs.service import AllocCheckStatus
from nomadpy.models.stacks.ports import port_gates
from nomadpy.stacks.requests import live_allocations


def closed_ports(client: Client, namespace: str, job: str) -> list[str]:
    """Return the ports that one of the job's instances gave up on."""
    gates = _passed_gates(client, namespace, job)
    return sorted(port for port, is_open in gates.items() if not is_open)


def _passed_gates(client: Client, namespace: str, job: str) -> dict[str, bool]:
    """An unreachable node must not block the deployment that would replace its instance."""
    with contextlib.suppress(CliError):
        for alloc in views(AllocationListStub, live_allocations(client, namespace, job)):
            if (alloc.desired_status, alloc.client_status) == ("run", "running"):
                path = f"/v1/client/allocation/{alloc.id}/checks"
                listed = readable(client, path, namespace=namespace) or {}
                return port_gates(views(AllocCheckStatus, listed.values()))
    return {}
