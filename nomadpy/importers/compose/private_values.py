"""Turn what a service gets from `.env`, `env_file` and the shell into secrets, so that it is stored encrypted.

A field counts if it names a variable, set or not, so the job does not depend on where a value came from.
"""

import contextlib
import copy

from nomadpy.importers.compose.loading.merging import HOOKS
from nomadpy.importers.compose.project import Project
from nomadpy.importers.docker import SHELL
from nomadpy.importers.jobs.stack import MAX_VARIABLE_BYTES
from nomadpy.importers.jobs.tasks import Variables
from nomadpy.importers.model import MARK, Container, Secret, Workload, identifier, slug
from nomadpy.importers.source import Field
from nomadpy.runtime.errors import InvalidRequestError


def hide_values(project: Project, workloads: dict[str, Workload]) -> None:
    """Hide the values of the jobs that the project's `PrivateValues` selects, and record which jobs have any."""
    services = {slug(name): service for name, service in project.services.items()}
    values = project.storage.private_values
    if values is None:
        return
    for workload in workloads.values():
        group = workload.groups[0]
        hidden = copy.deepcopy(group.containers)
        for container in hidden:
            service = services[container.name]
            _hide_environment(container, service)
            private = project.checkout(container.name).private_files
            for at, file in enumerate(container.files):
                if file.target in private and isinstance(file.content, bytes):
                    content = Secret(f"file{file.target}", file.content)
                    container.files[at] = file._replace(content=content)
            container.entrypoint = _words(
                container, "entrypoint", container.entrypoint, service["entrypoint"]
            )
            container.args = _words(container, "command", container.args, service["command"])
            for name, command in container.actions.items():
                container.actions[name] = _words(
                    container, name, command, service[f"x-nomadpy-{name}"]
                )
            for kind in HOOKS:
                for at, hook in enumerate(container.options.get(kind, ())):
                    name = f"command_{kind}_{at}"
                    hook["command"] = _words(container, name, hook["command"], service[kind])
                    hook["env"] = [
                        _hidden(container, f"{name}_env_{n}", text)
                        for n, text in enumerate(hook["env"])
                    ]
            for check in container.checks:
                test = service["healthcheck"]["test"]
                if _has_variables(test):
                    shell = SHELL if check.command[: len(SHELL)] == SHELL else []
                    check.command = shell + _words(
                        container, "healthcheck", check.command[len(shell) :], test
                    )
        if hidden == group.containers:
            continue
        values.jobs.add(workload.id)
        if not _fits_in_variable(hidden):
            values.oversized.add(workload.id)
        elif workload.id in values.hidden:
            group.containers = hidden


def _has_variables(field: Field) -> bool:
    return any(part.has_variables for part in field.walk())


def _hide_environment(container: Container, service: Field) -> None:
    for name, value in container.env.items():
        entry = service["environment"][name]
        # Without a value in the Compose file, it comes from an env_file or the shell.
        if not entry or entry.has_variables:
            container.env[name] = _hidden(container, f"env_{name}", value)


def _words(container: Container, kind: str, words: list[str], field: Field) -> list[str]:
    if not _has_variables(field):
        return words
    return [_hidden(container, f"{kind}_{at}", word) for at, word in enumerate(words)]


def _hidden(container: Container, name: str, text: str) -> str:
    """Replace the literal parts of a text, which alternate with its runtime references."""
    pieces = []
    for at, part in enumerate(text.split(MARK)):
        if at % 2:
            pieces.append(MARK + part + MARK)
        elif part:
            key = identifier(f"{name}/{container.name}/{at}")
            pieces.append(container.reveal(Secret(key, part.encode())))
    return "".join(pieces)


def _fits_in_variable(containers: list[Container]) -> bool:
    variable = Variables("", "", "")
    for container in containers:
        for content in (*container.secrets, *(file.content for file in container.files)):
            if isinstance(content, Secret):
                # A name collision is reported when the job is generated.
                with contextlib.suppress(InvalidRequestError):
                    variable.keep(content)
    size = sum(len((key + value).encode()) for key, value in variable.imported.items())
    return size <= MAX_VARIABLE_BYTES
