"""Assemble a project the way Compose does, applying variables, override files, `extends`, and profiles."""

from __future__ import annotations

import copy
import functools
import os.path

from nomadpy.importers.compose.merging import merge, normalize
from nomadpy.importers.compose.variables import read_env, substitute
from nomadpy.importers.inputs import Inputs
from nomadpy.importers.model import slug
from nomadpy.importers.source import Field

MAX_EXTENDS = 20


class Project:
    """The merged Compose document. `services` contains only services whose profiles are active."""

    def __init__(self, inputs: Inputs) -> None:
        self.inputs = inputs
        self._folder = os.path.dirname(inputs.paths[0]) or "."
        self._extended: dict[str, Field] = {}
        self.variables = dict(inputs.environment)
        dotenv = os.path.join(self._folder, ".env")
        if inputs.size(dotenv):
            self.variables = self.env_file(dotenv) | self.variables
        self.root = self._combine(self._load(inputs.paths))
        inputs.reported.append(self.root)
        self.root.ignore("version", "name")
        named = self.variables.get("COMPOSE_PROJECT_NAME") or self.root["name"].text()
        inputs.name = inputs.name or named or os.path.basename(os.path.abspath(self._folder))
        services = self.root["services"].entries()
        self.services = {name: one for name, one in services.items() if self._is_active(one)}

    def scoped(self, name: str) -> str:
        """The name of a service or volume in the cluster."""
        return slug(self.inputs.name, name)

    def path(self, name: str, where: Field) -> str:
        """Resolve a path relative to the first file or, within an extended file, relative to that file."""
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
            raise where.error(
                f'uses "{name}", which is not defined in the file\'s {section} section'
            )
        return self.root[section][name]

    def _load(self, paths: list[str], named_by: Field | None = None) -> list[Field]:
        documents = [one for path in paths for one in self.inputs.parse(path, named_by)]
        for document in documents:
            for holder in (document, *document["services"].entries().values()):
                holder.ignore(*(key for key in holder.entries() if key.startswith("x-")))
            for one in document.walk():
                if isinstance(one.value, str):
                    one.value = substitute(one.value, self.variables, one)
            for service in document["services"].entries().values():
                normalize(service)
        return documents

    def _combine(self, documents: list[Field]) -> Field:
        """Each file resolves its own `extends`; only then does it override the earlier files."""
        files = [one["services"].entries() for one in documents]
        # Compose refuses to extend a service that is defined only in another listed file; this importer allows it.
        anywhere = {name: one for services in files for name, one in services.items()}
        resolved = [
            {name: self._extend(one, anywhere | services) for name, one in services.items()}
            for services in files
        ]
        for services, extended in zip(files, resolved, strict=True):
            services.update(extended)
        return functools.reduce(merge, documents)

    def _extend(self, service: Field, services: dict[str, Field], depth: int = 0) -> Field:
        extends = service["extends"]
        if not extends:
            return service
        if depth == MAX_EXTENDS:
            raise extends.error(f"forms a cycle or a chain of more than {MAX_EXTENDS} services")
        name = (extends if extends.is_text else extends["service"]).required()
        if not extends.is_text and extends["file"]:
            path = self.path(extends["file"].text(), extends)
            if path not in self._extended:
                self._extended[path] = functools.reduce(merge, self._load([path], extends))
            services = self._extended[path]["services"].entries()
        if not services.get(name):
            raise extends.error(f'refers to service "{name}", which does not exist')
        base = self._extend(services[name], services, depth + 1)
        merged = merge(copy.deepcopy(base), copy.deepcopy(service), ("services", name))
        merged.file, merged.line, merged.path = service.file, service.line, service.path
        return merged

    def _is_active(self, service: Field) -> bool:
        active = {one.strip() for one in self.variables.get("COMPOSE_PROFILES", "").split(",")}
        profiles = service["profiles"].texts()
        if profiles and not active.intersection([*profiles, "*"]):
            service.skip("none of its profiles is in COMPOSE_PROFILES")
            return False
        return True
