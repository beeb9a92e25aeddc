"""Find out which declared ports a service without a health check has opened.

A port that never opens is assumed to be unused. That is wrong if the previous release listened on it.
"""

from __future__ import annotations

import contextlib
import re

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.routes.lookups import readable
from nomadpy.api_client.views import views
from nomadpy.models.allocations.allocation import AllocationListStub
from nomadpy.models.jobs.service import AllocCheckStatus
from nomadpy.models.network.service_tags import PORT_UNUSED
from nomadpy.stacks.requests import live_allocations

_GATE = re.compile(r"port \d+")


def open_ports(client: Client, namespace: str, job: str) -> set[str]:
    """Return the ports that one of the job's instances has opened, each as "port N"."""
    gates = _passed_gates(client, namespace, job)
    return {gate.check for gate in gates if not gate.output.endswith(PORT_UNUSED)}


def closed_ports(client: Client, namespace: str, job: str) -> list[str]:
    """Return the ports that one of the job's instances gave up on."""
    gates = _passed_gates(client, namespace, job)
    return sorted({gate.check for gate in gates if gate.output.endswith(PORT_UNUSED)})


def _passed_gates(client: Client, namespace: str, job: str) -> list[AllocCheckStatus]:
    """An unreachable node must not block the deployment that would replace its instance."""
    with contextlib.suppress(CliError):
        for alloc in views(AllocationListStub, live_allocations(client, namespace, job)):
            if (alloc.desired_status, alloc.client_status) == ("run", "running"):
                path = f"/v1/client/allocation/{alloc.id}/checks"
                listed = readable(client, path, namespace=namespace) or {}
                checks = views(AllocCheckStatus, listed.values())
                return [
                    row for row in checks if _GATE.fullmatch(row.check) and row.status == "success"
                ]
    return []
