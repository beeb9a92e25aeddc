"""Describe what a converted service took from outside its Compose files, and how its mounts are written."""

import hashlib
import posixpath
from collections.abc import Iterable, Iterator

from nomadpy.importers.compose.project import Project
from nomadpy.importers.model import Container
from nomadpy.importers.service_inputs import NOT_STORED, MountDefinition
from nomadpy.importers.source import Field, Lookup


def note_lookups(
    project: Project, task: str, fields: Iterable[Field], *, store: bool = True
) -> None:
    """Record the variables that these fields of a service refer to."""
    checkout = project.checkout(task)
    for name, value, default in _lookups(project, fields):
        if value is None:
            checkout.defaults.setdefault(name, set()).add(default)
        checkout.indirect.update(lookup.name for lookup in project.derived.get(name, ()))
        if not store:
            checkout.indirect.add(name)
            if value and name not in checkout.inputs.variables:
                checkout.build_only.add(name)
        # The shell can pass bytes that JSON cannot hold.
        is_stored = not value or (store and value.encode(errors="replace").decode() == value)
        checkout.inputs.variables.setdefault(name, value if is_stored else NOT_STORED)


def note_service(project: Project, service: Field, container: Container) -> None:
    """Record a service's variables and traits. Call this last."""
    checkout, sections = project.checkout(container.name), service.entries()
    build = service["build"]
    arguments = {} if build.is_text else build.entries()
    for section in filter(None, (sections.get("environment"), arguments.get("args"))):
        for name, entry in section.entries().items():
            if not entry:
                entry.lookups.append(
                    Lookup(name, project.variables.get(name), container.env.get(name))
                )
    note_lookups(project, container.name, (part for part in sections.values() if part is not build))
    # A build argument can be a personal credential that the cluster otherwise never sees.
    note_lookups(project, container.name, [build], store=False)
    for name, entry in service["environment"].entries().items():
        if unset := [lookup.name for lookup in _lookups(project, [entry]) if lookup.value is None]:
            checkout.environment[name] = container.env.get(name, ""), unset
    files = project.storage.compose_files
    defining = {project.relative(field.file) for field in service.walk()}
    checkout.inputs.compose_files = [file for file in files if file in defining and len(files) > 1]
    traits = [f"env {name}" for name in container.env]
    traits += (
        [f"image {service['image'].written.partition('@')[0].rsplit(':', 1)[0]}"]
        if service["image"]
        else []
    )
    for key in ("command", "entrypoint", "ports", "x-nomadpy-expose"):
        traits += [f"{key} {_written([sections[key]])}"] if key in sections else []
    checkout.traits = {_digest(f"{container.name} {trait}") for trait in traits}
    checkout.traits |= {mount.digest for mount in checkout.mounts.values()}


def note_mount(project: Project, task: str, target: str, fields: list[Field]) -> None:
    """Record a mount's definition. fields: its entry, and the definition of what it mounts."""
    note_lookups(project, task, fields)
    parts = [part for field in fields for part in field.walk() if part.is_text]
    project.checkout(task).mounts[posixpath.normpath(target)] = MountDefinition(
        _digest(_written(fields)),
        tuple(sorted({project.relative(part.file) for part in parts})),
        any(part.has_variables for part in parts),
    )


def _lookups(project: Project, fields: Iterable[Field]) -> Iterator[Lookup]:
    """Include the variables that a value in `.env` was built from."""
    pending = [lookup for field in fields for part in field.walk() for lookup in part.lookups]
    seen = set()
    for lookup in pending:
        if lookup not in seen:
            seen.add(lookup)
            pending += project.derived.get(lookup.name, ())
            yield lookup


def _written(fields: list[Field]) -> str:
    return repr(sorted(part.written for field in fields for part in field.walk() if part.is_text))


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:8]
