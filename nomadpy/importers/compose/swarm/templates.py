"""Expand Swarm's templates for one service."""

import re
from collections.abc import Callable, Mapping
from functools import cached_property
from typing import Any

from nomadpy.importers.compose.project import Project
from nomadpy.importers.model import MARK, Group, Rule, reference, slug
from nomadpy.importers.source import Field
from nomadpy.models.allocations.allocation import SLOT_VARIABLE
from nomadpy.models.nodes.node import FEATURES_ATTRIBUTE, SWARM_TEMPLATES

SLOT = reference(SLOT_VARIABLE)
INDEX = reference("NOMAD_ALLOC_INDEX")
TASK_ID = reference("NOMAD_ALLOC_ID")
SERVICE_ID = reference("NOMAD_JOB_ID")
_FORMER_VALUES = {
    ("Task", "Slot"): ("NOMAD_ALLOC_INDEX", "slots that start at 0, while Swarm's start at 1"),
    ("Task", "Name"): ("NOMAD_ALLOC_NAME", "task names of the form JOB.GROUP[INDEX]"),
    ("Service", "Name"): ("NOMAD_JOB_NAME", "the name STACK-SERVICE instead of STACK_SERVICE"),
}
"""The variables that deployed jobs may use for these fields. An application may have stored their values."""
_SIMPLE_FIELD = re.compile(
    r"\{\{\s*\.(Node\.(Hostname|ID)|Service\.(ID|Name)|Task\.(ID|Name|Slot))\s*\}\}"
)


def is_template(text: str) -> bool:
    """Whether Swarm would expand a text."""
    return "{{" in text


class Templates:
    """A service's template context. Values that differ between tasks are references."""

    def __init__(self, project: Project, service: Field) -> None:
        self._project = project
        self._service = service

    @cached_property
    def name(self) -> str:
        """The service's name in the file."""
        return next(name for name, item in self._project.services.items() if item is self._service)

    @property
    def is_global(self) -> bool:
        """Whether the service has a task on every node."""
        return "global" in self._service["deploy"]["mode"].text()

    def expand(
        self, text: str, field: Field, functions: Mapping[str, Callable[..., str]] | None = None
    ) -> str | None:
        """Return a template's output, or None after reporting at `field` why it cannot be converted."""
        if not is_template(text):
            return text
        # The template engine is slow to import, and few files need it.
        from nomadpy.importers.compose.swarm.evaluation import UnconvertibleError, evaluate

        try:
            output = evaluate(text, self._context, functions or {})
        except UnconvertibleError as error:
            field.skip(f"its template is not expanded: {error}")
            return None
        for variable, kept in _FORMER_VALUES.values():
            if reference(variable) in output:
                field.differs(
                    f"the deployed service keeps {kept}; to switch, remove the service and deploy it again"
                )
        return output

    def environment_value(self, text: str, field: Field) -> str:
        """Expand a variable's value. Docker Compose has no templates, so there `{{` is usually the application's."""
        if self._project.inputs.compose_semantics:
            return _SIMPLE_FIELD.sub(lambda match: self.expand(match[0], field) or "", text)
        output = self.expand(text, field)
        return text if output is None else output

    @cached_property
    def _context(self) -> dict[str, Any]:
        stack, node_id = self._project.inputs.name, reference("node.unique.id")
        full_name = f"{stack}_{self.name}"
        slot = node_id if self.is_global else SLOT
        labels = self._service["deploy"]["labels"].mapping() | {
            "com.docker.stack.image": self._service["image"].text(),
            "com.docker.stack.namespace": stack,
        }
        context: dict[str, Any] = {
            "Service": {"ID": SERVICE_ID, "Name": full_name, "Labels": labels},
            "Node": {
                "ID": node_id,
                "Hostname": reference("node.unique.name"),
                "Platform": {"OS": "linux", "Architecture": reference("attr.kernel.arch")},
            },
            "Task": {"ID": TASK_ID, "Name": f"{full_name}.{slot}.{TASK_ID}", "Slot": slot},
        }
        in_use = self._project.storage.deployed.references.get(slug(self.name), frozenset())
        for (owner, key), (variable, _) in _FORMER_VALUES.items():
            if variable in in_use:
                context[owner][key] = reference(variable)
        return context


def require_support(group: Group) -> None:
    """Keep a group off the clients that would leave its slot or its hostname unresolved."""
    texts = [container.settings_text() for container in group.containers]
    texts += [mount.source + mount.target for task in group.containers for mount in task.mounts]
    if MARK in group.hostname or any(SLOT in text for text in texts):
        group.rules.append(Rule(f"attr.{FEATURES_ATTRIBUTE}", "set_contains", SWARM_TEMPLATES))
