"""Put Compose files together as Compose does: variables, overriding files, `extends` and profiles."""

from __future__ import annotations

import copy
import os.path
import re

from nomadpy.importers.compose.variables import read_env, substitute
from nomadpy.importers.inputs import Inputs
from nomadpy.importers.model import slug
from nomadpy.importers.source import Field, below

MAX_EXTENDS = 20
PLAIN_NAME = re.compile(r"[\w./-]+")
_REPLACED = ("command", "entrypoint", "test")
"""Lists that a later file replaces; it adds to all others."""
_MAPS = ("environment", "labels", "sysctls", "depends_on", "networks")
"""What may be written as a map or as a list."""


class Project:
    """The merged document. services: those whose profiles are active."""

    def __init__(self, inputs: Inputs) -> None:
        self.inputs = inputs
        self._folder = os.path.dirname(inputs.paths[0]) or "."
        self._extended: dict[str, Field] = {}
        self.variables = dict(inputs.environment)
        dotenv = os.path.join(self._folder, ".env")
        if inputs.size(dotenv):
            self.variables = self.env_file(dotenv) | self.variables
        self.root = self._load(inputs.paths)
        inputs.reported.append(self.root)
        self.root.ignore("version", "name")
        named = self.variables.get("COMPOSE_PROJECT_NAME") or self.root["name"].text()
        inputs.name = inputs.name or named or os.path.basename(os.path.abspath(self._folder))
        services = self.root["services"].entries()
        services.update({name: self._extend(one, self.root) for name, one in services.items()})
        self.services = {name: one for name, one in services.items() if self._is_active(one)}

    def scoped(self, name: str) -> str:
        """The name of a service or volume in the cluster."""
        return slug(self.inputs.name, name)

    def path(self, name: str, where: Field) -> str:
        """A path begins at the first file; in a file that is extended, at that file."""
        folder = os.path.dirname(where.file) if where.file in self._extended else self._folder
        if name.startswith("~/"):
            name = self.variables.get("HOME", "~") + name[1:]
        return os.path.normpath(os.path.join(folder, name))

    def env_file(self, path: str, named_by: Field | None = None) -> dict[str, str]:
        """The variables in a file."""
        return read_env(
            self.inputs.text(path, named_by), path, self.variables, self.inputs.reported
        )

    def declared(self, section: str, name: str, where: Field) -> Field:
        """The definition of a volume, secret or config that a service uses."""
        if name not in self.root[section].entries():
            raise where.error(f'uses "{name}", which is not among the {section} of the file')
        return self.root[section][name]

    def _load(self, paths: list[str], named_by: Field | None = None) -> Field:
        merged = Field(None, "", 0, "")
        for document in (one for path in paths for one in self.inputs.parse(path, named_by)):
            for holder in (document, *document["services"].entries().values()):
                holder.ignore(*(key for key in holder.entries() if key.startswith("x-")))
            for one in document.walk():
                if isinstance(one.value, str):
                    one.value = substitute(one.value, self.variables, one)
            for service in document["services"].entries().values():
                for one in (*(service[key] for key in _MAPS), service["deploy"]["labels"]):
                    _make_map(one)
            merged = _merge(merged, document)
        return merged

    def _extend(self, service: Field, document: Field, depth: int = 0) -> Field:
        extends = service["extends"]
        if not extends:
            return service
        if depth == MAX_EXTENDS:
            raise extends.error(f"leads in a circle, or through more than {MAX_EXTENDS} services")
        name = (extends if extends.is_text else extends["service"]).required()
        if not extends.is_text and extends["file"]:
            path = self.path(extends["file"].text(), extends)
            if path not in self._extended:
                self._extended[path] = self._load([path], extends)
            document = self._extended[path]
        if not document["services"][name]:
            raise extends.error(f'names the service "{name}", which does not exist')
        base = self._extend(document["services"][name], document, depth + 1)
        merged = _merge(copy.deepcopy(base), copy.deepcopy(service))
        merged.file, merged.line, merged.path = service.file, service.line, service.path
        return merged

    def _is_active(self, service: Field) -> bool:
        active = {one.strip() for one in self.variables.get("COMPOSE_PROFILES", "").split(",")}
        profiles = service["profiles"].texts()
        if profiles and not active.intersection([*profiles, "*"]):
            service.skip("none of its profiles is in COMPOSE_PROFILES")
            return False
        return True


def _make_map(field: Field) -> None:
    """Turn a list of `NAME=VALUE` and `NAME` into a map."""
    if field.is_list:
        entries = {}
        for item in field:
            name, equals, value = item.text().partition("=")
            # A mistyped `NAME: VALUE` must not bring its value into the report.
            path = below(field.path, name) if PLAIN_NAME.fullmatch(name) else item.path
            entries[name] = Field(value if equals else None, item.file, item.line, path)
            entries[name].remarks = item.remarks
        field.value = entries


def _merge(base: Field, later: Field, key: str = "") -> Field:
    if isinstance(base.value, dict) and (not later or isinstance(later.value, dict)):
        for name, one in later.entries().items():
            base.value[name] = _merge(base.value[name], one, name) if name in base.value else one
        return base
    if key in ("env_file", "dns", "tmpfs") or (
        base.is_list and later.is_list and key not in _REPLACED
    ):
        return Field([*base.each(), *later.each()], base.file, base.line, base.path)
    return later
