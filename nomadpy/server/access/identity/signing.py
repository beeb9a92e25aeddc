"""Sign the identities that a client requests for a task, a service or a group."""

import msgspec

from nomadpy.models import calls
from nomadpy.models.access.root_key import RootKey
from nomadpy.models.jobs.job import TaskGroup
from nomadpy.models.jobs.task_blocks import WorkloadIdentity
from nomadpy.pki.identity import DEFAULT_IDENTITY, sign_identity
from nomadpy.runtime.errors import NotFoundError
from nomadpy.server.access.identity.claims import (
    Subject,
    additional_claims,
    service_identity,
    task_identities,
)
from nomadpy.server.kernel.core import Core

_GROUP_IDENTITY = WorkloadIdentity(ttl=3600 * 1_000_000_000)
"""What an allocation's tasks have in common. Policies that are bound to one task do not apply to it."""


def sign_requested(
    core: Core,
    key: RootKey,
    subject: Subject,
    group: TaskGroup,
    request: calls.SignIdentitiesRequest,
) -> list[calls.SignedIdentity]:
    """Return the requested tokens, omitting identities that do not exist. Raises NotFoundError for an unknown service."""
    settings = core.settings.identities
    if request.service is not None:
        workload, requested = _service_identities(core, subject, group, request.service)
    elif subject.task is not None:
        workload = subject.task.name
        requested = [
            identity
            for identity in task_identities(subject.task, group, settings)
            if request.name in ("", identity.name or DEFAULT_IDENTITY)
        ]
    else:
        workload, requested = "", [_GROUP_IDENTITY]
    return [
        sign_identity(
            key,
            region=subject.region,
            alloc=subject.alloc,
            task=workload,
            identity=identity,
            now_ns=core.clock.now_ns(),
            token_id=core.entropy.uuid(),
            issuer=settings.issuer,
            extra=additional_claims(subject, identity, settings),
        )
        for identity in requested
    ]


def _service_identities(
    core: Core, subject: Subject, group: TaskGroup, requested: calls.ServiceRef
) -> tuple[str, list[WorkloadIdentity]]:
    for service in (subject.task or group).services or ():
        if (service.name, service.port_label) != (requested.name, requested.port_label):
            continue
        identity = service_identity(service, subject.task, core.settings.identities)
        if identity is None:
            return service.name, []
        # Only the client can interpolate a name, but it may not replace a literal one.
        name = requested.interpolated_name if "${" in service.name else service.name
        return service.name, [msgspec.structs.replace(identity, service_name=name or service.name)]
    raise NotFoundError(f'allocation {subject.alloc.id} has no service "{requested.name}"')
