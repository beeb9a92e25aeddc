"""Convert a service's `pre_start` steps.

A step that runs once becomes a job that the service waits for, which makes it a migration: a failure keeps the old
instances, and a rollback skips it. A `per_replica` step becomes a prestart task of each instance.
"""

import hashlib
import posixpath

from nomadpy.importers.compose.project import Project
from nomadpy.importers.jobs.stack import PRE_START_KEY
from nomadpy.importers.model import Container, Restart, Wait, Workload
from nomadpy.importers.source import Field
from nomadpy.models.image_pins import PIN_KEY, decode_pin

_KEEPS_CONTAINER = ("depends_on", "deploy", "develop", "pre_start", "profiles", "scale")
"""Changing these keys does not recreate a service's containers."""


def attach_steps(project: Project, workloads: dict[str, Workload]) -> None:
    """Make each service wait for its steps. The services' mounts and replica counts must be known."""
    earlier: dict[str, list[Wait]] = {}
    for name, step in project.steps.items():
        if name not in workloads:
            continue
        owner, own = workloads[step.service].groups[0], workloads[name].groups[0]
        main, container = owner.containers[0], own.containers[0]
        if step.is_per_replica or owner.count == 1:
            _share_anonymous_volumes(project, main, container)
        if step.is_per_replica:
            container.stage, container.restart = "prestart", Restart(0)
            container.after = [task.name for task in owner.containers[1:][-1:]]
            owner.containers.append(container)
            del workloads[name]
            continue
        own.meta[PRE_START_KEY] = _revision(workloads[step.service].origin, main)
        own.waits += earlier.setdefault(step.service, [])
        wait = Wait(workloads[name].id, "complete")
        earlier[step.service].append(wait)
        owner.waits.append(wait)


def _share_anonymous_volumes(project: Project, main: Container, step: Container) -> None:
    own = {posixpath.normpath(mount.target) for mount in step.mounts}
    step.mounts += [
        mount
        for mount in main.mounts
        if mount.source in project.storage.anonymous and posixpath.normpath(mount.target) not in own
    ]


def _revision(service: Field, container: Container) -> str:
    """Return a value that changes when the service is recreated, so that its steps run again.

    It leaves out the environment, which may be secret, and which the steps inherit.
    """
    settings = sorted(
        (key, [part.written for part in field.walk()])
        for key, field in service.entries().items()
        if key not in (*_KEEPS_CONTAINER, "environment") and not key.startswith("x-")
    )
    pin = decode_pin(container.meta.get(PIN_KEY, ""))
    image = container.image, pin.reference if pin else ""
    return hashlib.sha256(repr((image, settings)).encode(errors="replace")).hexdigest()[:8]
