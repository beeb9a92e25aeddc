"""Expand Swarm's templates in volume names, mount paths, configs and secrets."""

import posixpath
from collections.abc import Callable, Mapping

from nomadpy.importers.compose.project import Project
from nomadpy.importers.compose.swarm.templates import (
    INDEX,
    SERVICE_ID,
    SLOT,
    TASK_ID,
    Templates,
    is_template,
)
from nomadpy.importers.model import MARK, Container, File, Mount, Secret, reference, slug
from nomadpy.importers.source import Field
from nomadpy.models.jobs.preview import is_preview

_KEPT = "the deployed service keeps the {} that has its data, so this template is not expanded"


def templated_volume(
    project: Project, service: Field, definition: Field, written: str, mount: Mount
) -> list[Mount] | None:
    """Return the mounts of a volume whose name, `written`, is a template, or None to take the name literally."""
    if not is_template(written):
        return None
    field, templates = definition["name"] or definition, Templates(project, service)
    deployed, literal = project.storage.deployed, _cluster_name(project, written)
    if literal in deployed.attached and deployed.generation(literal):
        field.differs(
            _KEPT.format(f'volume "{literal}"')
            + " and all replicas share it; to give each its own, change the name and copy the data"
        )
        return None
    output = templates.expand(written, field)
    if output and (TASK_ID in output or reference("NOMAD_ALLOC_NAME") in output):
        field.differs("each task gets an empty directory, which is deleted with its allocation")
        return [Mount("scratch", literal, mount.target, mount.read_only)]
    # Replicas that might have had separate volumes must never share one.
    name = f"{written}-{SLOT}" if output is None else output
    name = name.replace(INDEX, SLOT).replace(SERVICE_ID, f"{project.scoped(templates.name)}-id")
    name = name.replace(reference("NOMAD_JOB_NAME"), project.scoped(templates.name))
    is_per_slot = SLOT in name and not templates.is_global
    parts = name.replace(SLOT, "slot").split(MARK)
    base = _cluster_name(project, "node".join(parts[::2]))
    if is_per_slot:
        field.differs(f'slot 1 has the volume "{base}[0]", slot 2 has "{base}[1]", and so on')
        _report_slot_names(project, name)
    elif len(parts) > 1 and not templates.is_global and service["deploy"]["replicas"].integer() > 1:
        field.blocks(f'the volume "{base}" is on one node, so all replicas run there and share it')
    return [
        mount._replace(
            kind="member" if is_per_slot else "volume",
            source=project.storage.volume(base),
            original=name.replace(MARK, ""),
        )
    ]


def _cluster_name(project: Project, name: str) -> str:
    return project.scoped(name) if is_preview(project.inputs.name) else slug(name)


def _report_slot_names(project: Project, name: str) -> None:
    """In Swarm, a backup service can mount one slot's volume by its expanded name."""
    prefix, _, suffix = name.partition(SLOT)
    for key, other in project.root["volumes"].entries().items():
        other_name = other["name"].value
        text = other_name if isinstance(other_name, str) else key
        is_match = text.startswith(prefix) and text.endswith(suffix)
        if is_match and text.removeprefix(prefix).removesuffix(suffix).isdigit():
            (other["name"] or other).blocks(
                "it is a separate volume here, because a slot's volume cannot be mounted by its name"
            )


def expand_paths(project: Project, service: Field, entry: Field, mount: Mount) -> Mount:
    """Expand a mount's target, and its source if that is a host path."""
    is_bind = mount.kind == "host"
    if not (is_template(mount.target) or (is_bind and is_template(mount.source))):
        return mount
    templates, deployed = Templates(project, service), project.storage.deployed
    task = slug(templates.name)
    running = deployed.mounts.get(task, {}).get(posixpath.normpath(mount.target))
    paths = [*deployed.paths, running.source if running else ""]
    if running and (is_template(mount.target) or any(map(is_template, paths))):
        entry.differs(_KEPT.format("mount"))
        return mount
    target = templates.expand(mount.target, entry)
    source = templates.expand(mount.source, entry) if is_bind else mount.source
    if source and MARK in source and not source.startswith("/"):
        entry.skip("a path that differs between tasks must be absolute; or use a named volume")
        source = None
    if source is None or target is None:
        return mount
    return mount._replace(source=source, target=target)


def expand_files(
    project: Project, service: Field, container: Container, files: list[tuple[str, Field, File]]
) -> list[File]:
    """Apply `template_driver: golang`. files: each with its section and its definition."""
    if project.inputs.compose_semantics:
        return [file for _, _, file in files]
    return [
        _expand_file(Templates(project, service), definition, file, container.env, files)
        for _, definition, file in files
    ]


def _expand_file(
    templates: Templates,
    definition: Field,
    file: File,
    env: Mapping[str, str],
    files: list[tuple[str, Field, File]],
) -> File:
    driver = definition["template_driver"]
    if driver.value != "golang":
        return file
    text = _text_of(file)
    if text is None:
        driver.skip("only text that the files define can be a template")
        return file
    used_sections: set[str] = set()

    def reader(section: str, directory: str) -> Callable[[str], str]:
        def read(target: str) -> str:
            used_sections.add(section)
            path = posixpath.join(directory, target)
            [other] = [item for kind, _, item in files if (kind, item.target) == (section, path)]
            if (content := _text_of(other)) is None:
                raise ValueError("its content is unknown")
            return content

        return read

    functions = {
        "env": lambda name: env.get(name, ""),
        "config": reader("configs", "/"),
        "secret": reader("secrets", "/run/secrets"),
    }
    driver.read = True
    output = templates.expand(text, driver, functions)
    if output is None:
        return file
    if isinstance(file.content, Secret):
        secret = file.content
    elif "secrets" in used_sections:
        secret = Secret(f"file{file.target}")
    else:
        return file._replace(content=output if MARK in output else output.encode())
    if MARK in output:
        driver.skip("a file with secrets cannot also have the values of a task or node")
        return file
    return file._replace(content=secret._replace(content=output.encode()))


def _text_of(file: File) -> str | None:
    content = file.content.content if isinstance(file.content, Secret) else file.content
    if not isinstance(content, bytes) or b"\0" in content:
        return None
    try:
        return content.decode()
    except UnicodeDecodeError:
        return None
