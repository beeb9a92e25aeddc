"""Assemble a project the way Compose does, applying variables, override files, `extends`, and profiles."""

import copy
import dataclasses
import functools
import hashlib
import os.path
from collections.abc import Sequence

from nomadpy.importers.compose.loading.derived import add_steps, adopt_jobs, check_same_kind
from nomadpy.importers.compose.loading.merging import TAGS, content_of, drop_reset, merge, normalize
from nomadpy.importers.compose.loading.variables import has_variables, read_env, substitute
from nomadpy.importers.inputs import Inputs
from nomadpy.importers.model import slug
from nomadpy.importers.service_inputs import Checkout
from nomadpy.importers.source import Field, Lookup, below

ACCEPT = "x-nomadpy-accept"
MAX_EXTENDS = 20
MAX_INCLUDE_DEPTH = 10
_SECTIONS = ("services", "volumes", "networks", "secrets", "configs")


class _Variables:
    """A project's variables. By precedence: the shell, -env-file, the stack's, `.env`, and the running release's."""

    def __init__(self, inputs: Inputs) -> None:
        self.inputs = inputs
        self.folder = os.path.dirname(inputs.paths[0]) or "."
        self.derived: dict[str, list[Lookup]] = {}
        """What the value of each variable in `.env` refers to."""
        stored = inputs.fallbacks.stored
        self._fallback = inputs.fallbacks.variables | stored
        overrides = {**({} if inputs.env_files else stored), **inputs.environment}
        self._use(overrides)
        dotenv, defaults = os.path.join(self.folder, ".env"), dict[str, str]()
        first = len(inputs.reported)
        for path in inputs.env_files or ([dotenv] if inputs.size(dotenv) else []):
            defaults |= self.env_file(path)
            self._use(defaults | overrides)
        for line in inputs.reported[first:]:
            if line.path not in overrides:
                self.derived[line.path] = line.lookups
            elif line.path not in inputs.environment and stored[line.path] != defaults[line.path]:
                line.differs(
                    "the stack's value in the cluster is used; change it with `nomadpy stack env set`"
                )

    def env_file(self, path: str, named_by: Field | None = None) -> dict[str, str]:
        """The variables in a file."""
        text = self.inputs.text(path, named_by, is_env=True)
        return read_env(text, path, self._local, self.inputs.reported, self._fallback)

    def _use(self, local: dict[str, str]) -> None:
        self._local, self.variables = local, self._fallback | local


def project_name(inputs: Inputs) -> str:
    """Return a project's name without requiring its other variables. Raises InvalidRequestError."""
    if inputs.name:
        return inputs.name
    scope, name = _Variables(dataclasses.replace(inputs, reported=[])), ""
    for document in (
        document for path in inputs.paths for document in scope.inputs.parse(path, None, TAGS)
    ):
        if "name" in document.entries():
            field = document["name"]
            name = "" if field.tag == "!reset" else substitute(field.text(), scope.variables, field)
    return (
        scope.variables.get("COMPOSE_PROJECT_NAME")
        or name
        or os.path.basename(os.path.abspath(scope.folder))
    )


class Project(_Variables):
    """The merged Compose document. `services` has the services, jobs and `pre_start` steps whose profiles are active."""

    def __init__(self, inputs: Inputs) -> None:
        super().__init__(inputs)
        self._extended: dict[str, Field] = {}
        self._included: dict[str, str] = {}
        """The project directory of each included file."""
        self._mount_definitions: list[str] = []
        self._loaded: set[str] = set()
        inputs.accepted = []
        self._kept = inputs.fallbacks.variables.keys() - {*self._local, *inputs.fallbacks.stored}
        self.root = self._assemble(self._load(inputs.paths))
        drop_reset(self.root)
        inputs.reported.append(self.root)
        self.root.ignore("version", "name")
        explicit_name = self.variables.get("COMPOSE_PROJECT_NAME") or self.root["name"].text()
        inputs.name = inputs.name or explicit_name or os.path.basename(os.path.abspath(self.folder))
        services = self.root["services"].entries()
        self.steps = add_steps(services)
        selected = _with_dependencies(services, inputs.services)
        selected |= {name for name, step in self.steps.items() if step.service in selected}
        self.services = {
            name: service
            for name, service in services.items()
            if self._is_active(service, name in selected)
        }
        for service in self.services.values():
            self._add_label_files(service)
        self.storage = inputs.storage(inputs.name)
        self.storage.definitions = self._mount_definitions
        self.storage.compose_files = [self.relative(path) for path in inputs.paths]
        self.storage.shared_variables = {
            lookup.name: lookup.value
            for key, section in self.root.entries().items()
            if key in ("name", "include", "networks", "volumes") or key.startswith("x-nomadpy")
            for part in section.walk()
            for lookup in part.lookups
            if lookup.value is not None
        }
        self.storage.loaded_files, self.storage.kept = self._loaded, self._kept

    @functools.cached_property
    def in_cluster_network(self) -> bool:
        """Whether its services connect through the cluster network instead of upstreams."""
        inputs = self.inputs
        if inputs.compose_semantics:
            return inputs.cluster.network
        return inputs.joins_network(slug(inputs.name), (inputs.namespace or "default",))

    def image_owner(self, name: str) -> str:
        """Return the service whose image a service runs, which for a step is usually the one that it belongs to."""
        step = self.steps.get(name)
        return step.service if step and not step.has_own_image else name

    def scoped(self, name: str) -> str:
        """The name of a service or volume in the cluster."""
        return slug(self.inputs.name, name)

    def path(self, name: str, where: Field) -> str:
        """Resolve a path relative to the first file or, within an extended file, relative to that file."""
        directory = self._included.get(where.file, self.folder)
        if where.file in self._extended:
            directory = os.path.dirname(where.file)
        if name.startswith("~/"):
            name = self.variables.get("HOME", "~") + name[1:]
        return os.path.normpath(os.path.join(directory, name))

    def relative(self, path: str) -> str:
        """Return a path in the form that is the same in every checkout."""
        return os.path.relpath(path, self.folder)

    def checkout(self, task: str) -> Checkout:
        """Return the record of a service's inputs."""
        return self.storage.checkouts.setdefault(task, Checkout())

    def declared(self, section: str, name: str, where: Field) -> Field:
        """The definition of a volume, secret or config that a service uses."""
        if name not in self.root[section].entries():
            raise where.error(
                f'uses "{name}", which is not defined in the file\'s {section} section'
            )
        return self.root[section][name]

    def _add_label_files(self, service: Field) -> None:
        """Merge a service's label files into its `labels`. Those win, and later files win over earlier ones."""
        labels, added = service["labels"], dict[str, Field]()
        for entry in service["label_file"].each():
            path, lines = self.path(entry.required(), entry), list[Field]()
            values = read_env(
                self.inputs.text(path, entry), path, self._local, lines, self._fallback
            )
            for line in lines:
                name = line.path
                if name not in values:
                    self.inputs.reported.append(line)
                    continue
                label = added[name] = Field(values[name], path, line.line, below(labels.path, name))
                label.lookups, label.remarks = line.lookups, line.remarks
                label.has_variables = bool(line.lookups)
        if added:
            labels.value = added | labels.entries()
            service.entries()["labels"] = labels

    def _load(self, paths: list[str], named_by: Field | None = None) -> list[Field]:
        documents = [
            document for path in paths for document in self.inputs.parse(path, named_by, TAGS)
        ]
        for document in documents:
            adopt_jobs(document)
            for holder in (document, *document["services"].entries().values()):
                holder.ignore(*(key for key in holder.entries() if key.startswith("x-")))
            self._loaded.add(self.relative(document.file))
            self._mount_definitions.append(_mounts_digest(document))
            for field in document.walk():
                if isinstance(field.value, str):
                    field.has_variables = has_variables(field.value)
                    field.value = substitute(field.value, self.variables, field)
            self.inputs.accepted = [*self.inputs.accepted, *document[ACCEPT].texts()]
            for service in document["services"].entries().values():
                normalize(service)
        return documents

    def _assemble(self, documents: list[Field], depth: int = 0) -> Field:
        """Merge the files of one project, and add the projects that they include."""
        root = self._combine(documents)
        for entry in root["include"]:
            if depth == MAX_INCLUDE_DEPTH:
                raise entry.error(f"forms a cycle or is nested more than {MAX_INCLUDE_DEPTH} deep")
            included = self._include(entry, depth + 1)
            drop_reset(included)
            for section in _SECTIONS:
                _adopt(root, section, included.entries().pop(section, None))
            included.ignore("version", "name")
            self.inputs.reported.append(included)
        return root

    def _include(self, entry: Field, depth: int) -> Field:
        """An included project has its own directory and `.env` file. The including project's variables win."""
        options = Field({}, entry.file, entry.line, entry.path) if entry.is_text else entry
        names = [entry.required()] if entry.is_text else entry["path"].texts()
        if not names:
            raise entry["path"].error("is missing")
        paths = [self.path(name, entry) for name in names]
        explicit_dir = options["project_directory"].text()
        directory = self.path(explicit_dir, entry) if explicit_dir else os.path.dirname(paths[0])
        self._included |= dict.fromkeys(paths, directory)
        env_files = [self.path(name, entry) for name in options["env_file"].texts()]
        if not env_files and self.inputs.size(dotenv := os.path.join(directory, ".env")):
            env_files = [dotenv]
        outer = self._local
        included_env: dict[str, str] = {}
        for path in env_files:
            included_env |= self.env_file(path, entry)
        self._use(included_env | outer)
        self._kept -= included_env.keys()
        try:
            root = self._assemble(self._load(paths, entry), depth)
            for service in root["services"].entries().values():
                for name, value in service["environment"].entries().items():
                    if not value and name in included_env:
                        value.value, value.has_variables = self.variables[name], True
                        value.lookups.append(Lookup(name, self.variables[name]))
            return root
        finally:
            self._use(outer)

    def _combine(self, documents: list[Field]) -> Field:
        """Each file resolves its own `extends`; only then does it override the earlier files."""
        files = [document["services"].entries() for document in documents]
        # Compose refuses to extend a service that is defined only in another listed file; this importer allows it.
        all_services = {name: service for services in files for name, service in services.items()}
        for name, service in (entry for services in files for entry in services.items()):
            check_same_kind(all_services[name], service)
        resolved = [
            {
                name: self._extend(service, all_services | services)
                for name, service in services.items()
            }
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

    def _is_active(self, service: Field, is_wanted: bool) -> bool:
        listed = ",".join(self.inputs.profiles) or self.variables.get("COMPOSE_PROFILES", "")
        active = {profile.strip() for profile in listed.split(",")}
        profiles = service["profiles"].texts()
        if profiles and not is_wanted and not active.intersection([*profiles, "*"]):
            selector = "-profile" if self.inputs.profiles else "COMPOSE_PROFILES"
            service.omit(f"none of its profiles is in {selector}")
            return False
        return True


def _with_dependencies(services: dict[str, Field], names: Sequence[str]) -> set[str]:
    tasks = set(map(slug, names))
    selected = [name for name in services if slug(name) in tasks]
    for name in selected:
        for other, entry in services[name]["depends_on"].entries().items():
            if other in services and other not in selected and entry["required"].flag(True):
                selected.append(other)
    return set(selected)


def _mounts_digest(document: Field) -> str:
    """Return a value that changes when the user edits the file's mounts, but not when a variable changes."""
    services = document["services"].entries().values()
    sections = [
        holder.entries()[key]
        for holder in (document, *services)
        for key in ("volumes", "tmpfs", "extends")
        if key in holder.entries()
    ]
    fields = (field for section in sections for field in section.walk())
    values = sorted((field.path, field.value) for field in fields if isinstance(field.value, str))
    return hashlib.sha256(repr(values).encode()).hexdigest()[:8]


def _adopt(root: Field, section: str, included: Field | None) -> None:
    """Add an included file's definitions to a section. Those that it already has override them."""
    if not included:
        return
    if not root[section]:
        root.entries()[section] = Field({}, included.file, included.line, section)
    definitions = root[section].entries()
    for name, base in included.entries().items():
        override = definitions.get(name)
        if override is not None:
            check_same_kind(base, override)
        if override is None:
            definitions[name] = base
        elif content_of(override) != content_of(base):
            definitions[name] = merge(base, override, (section, name))
