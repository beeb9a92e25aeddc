"""Convert Aurora objects to fields, expanding their `{{...}}` references."""

import re
from typing import Any

from nomadpy.importers.aurora.values import Budget, Struct
from nomadpy.importers.model import identifier, reference
from nomadpy.importers.source import Field, below

MAX_DEPTH = 40
_TEMPLATE = re.compile(r"\{\{(&?)([^{}]+)\}\}")
_IMAGE = re.compile(r"docker\.image\[([^][]+)\]\[([^][]+)\]")
_PORT = re.compile(r"thermos\.ports\[([\w-]+)\]")
_RUNTIME_VARIABLES = {
    "mesos.instance": "NOMAD_ALLOC_INDEX",
    "mesos.hostname": "attr.unique.hostname",
    "thermos.task_id": "NOMAD_ALLOC_ID",
}
Scopes = tuple[dict[str, Any], ...]


class Filler:
    """Expands the references in one job. `ports` collects the port labels that they use."""

    def __init__(self, budget: Budget) -> None:
        self._budget = budget
        self.ports: list[str] = []

    def fill(self, field: Field, value: Any, scopes: Scopes = (), depth: int = 0) -> Field:
        """Set a field's value and return the field. Raises InvalidRequestError, or ValueError if the budget runs out."""
        self._budget.spend(20 + len(scopes))
        if depth > MAX_DEPTH:
            raise field.error("is nested too deeply")
        positions: dict[str, tuple[str, int]] = {}
        if isinstance(value, Struct):
            positions, fields = value.places, _with_defaults(value)
            scopes, value = (fields, *value.scopes, *scopes), fields
            field.file, field.line = positions.get("", (field.file, field.line))
        position = field.file, field.line
        if isinstance(value, dict):
            field.value = {}
            for key, item in value.items():
                name = self._text(key, scopes, field, 0)
                inner = Field(None, *positions.get(key, position), below(field.path, name))
                field.value[name] = self.fill(inner, item, scopes, depth + 1)
        elif isinstance(value, list | tuple):
            field.value = [
                self.fill(Field(None, *position, f"{field.path}[{at}]"), item, scopes, depth + 1)
                for at, item in enumerate(value)
            ]
        elif value is not None:
            field.value = self._text(value, scopes, field, 0)
        return field

    def _text(self, value: Any, scopes: Scopes, where: Field, depth: int) -> str:
        if not isinstance(value, str | int | float):
            raise where.error("must be a string or a number")
        if depth > MAX_DEPTH:
            raise where.error("has a {{...}} that refers to itself")

        def substitute(match: re.Match[str]) -> str:
            name = match[2].strip()
            if match[1]:
                return f"{{{{{match[2]}}}}}"
            if port := _PORT.fullmatch(name):
                self.ports.append(identifier(port[1]))
                return reference(f"NOMAD_PORT_{self.ports[-1]}")
            if image := _IMAGE.fullmatch(name):
                return f"{image[1]}:{image[2]}"
            if name in _RUNTIME_VARIABLES:
                return reference(_RUNTIME_VARIABLES[name])
            self._budget.spend(len(scopes))
            for scope in scopes:
                bound = _find(scope, name)
                # `name = '{{name}}'` means the name of an outer scope.
                if bound is not None and bound is not value:
                    return self._text(bound, scopes, where, depth + 1)
            raise where.error(f"uses {match[0]}, which is not bound; set it with .bind()")

        checked = Field(self._budget.text(value), where.file, where.line, where.path)
        return _TEMPLATE.sub(substitute, checked.text())


def _find(value: Any, name: str) -> Any:
    if name in value:
        return value[name]
    for key in re.findall(r"[^.\[\]]+", name):
        if isinstance(value, Struct):
            value = _with_defaults(value)
        elif isinstance(value, list | tuple):
            value = {str(at): item for at, item in enumerate(value)}
        value = value.get(key) if isinstance(value, dict) else None
    return value


def _with_defaults(struct: Struct) -> dict[str, Any]:
    """Return the fields, including the defaults for the object's kind."""
    fields = dict(struct.fields)
    processes = fields.get("processes")
    if isinstance(processes, list) and processes and isinstance(processes[0], Struct):
        fields.setdefault("name", processes[0].fields.get("name"))
    if struct.kind == "SequentialTask":
        fields["sequential"] = True
    return fields
