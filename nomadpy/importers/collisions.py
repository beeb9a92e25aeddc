"""Reject distinct objects whose names collide after normalization."""

from nomadpy.importers.model import Container, Secret, Workload
from nomadpy.importers.source import Field


class TakenNames:
    """The names assigned so far, each with the original name it came from."""

    def __init__(self) -> None:
        self._originals: dict[tuple[str, str, object], str] = {}

    def take(self, kind: str, name: str, original: str, where: Field, scope: object = None) -> None:
        """Claim a name. Raises InvalidRequestError if another object in the scope has it."""
        first = self._originals.setdefault((kind, name, scope), original)
        if first != original:
            raise where.error(
                f'has a name conflict: "{first}" and "{original}" both become the {kind} "{name}"; rename one'
            )


def check_names(workloads: list[Workload]) -> None:
    """Check services, volumes and secrets. Job validation catches duplicate groups and tasks."""
    taken = TakenNames()
    for job in workloads:
        for group in job.groups:
            for endpoint in group.endpoints:
                original = endpoint.original or f"port {endpoint.label} of {job.id}"
                taken.take("service", endpoint.service, original, job.origin, job.namespace)
            for container in group.containers:
                _check_storage(container, job, taken)


def _check_storage(container: Container, job: Workload, taken: TakenNames) -> None:
    in_job = job.namespace, job.id
    for mount in container.mounts:
        scope = in_job if mount.kind == "scratch" else job.namespace
        taken.take("volume", mount.source, mount.original or mount.source, job.origin, scope)
    for secret in (*container.secrets, *(file.content for file in container.files)):
        if isinstance(secret, Secret):
            variable = in_job, secret.content is None
            taken.take("secret", secret.name, secret.original, job.origin, variable)
