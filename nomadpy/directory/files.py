"""Read a directory's files. This contacts no cluster. Functions raise CliError."""

import os
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

from nomadpy.api_client.errors import CliError
from nomadpy.config.integrations.cluster_settings import SETTINGS
from nomadpy.directory.kinds import BACKUP, KINDS, Key, in_order, items
from nomadpy.directory.secrets import Reference
from nomadpy.hcl.config_parser import Document, Entry, Part, read
from nomadpy.hcl.diagnostics import HclError
from nomadpy.hcl.suggest import did_you_mean
from nomadpy.local.application import COMPOSE_FILES
from nomadpy.local.hcl_job import Variables
from nomadpy.local.job_file import read_job
from nomadpy.local.specs.spec_file import Field, Schema, Spec, read_body, text
from nomadpy.local.text_input import read_file
from nomadpy.models.cluster.directory import MAX_OBJECTS, NAME_PATTERN
from nomadpy.models.envelope import DEFAULT_NAMESPACE
from nomadpy.models.stacks.variables import variables_path
from nomadpy.runtime.printable import one_line

MAX_FILES = 20_000
_JOB_SUFFIXES = (".nomad.hcl", ".nomad", ".nomad.json")
_UNLABELED = ("backup", "settings")
_BLOCKS = ("directory", "settings", *(kind for kind in KINDS if kind != "setting"))
_MAX_LABEL = 128
_STACK_NAME = re.compile(r"[a-z0-9]+(-[a-z0-9]+)*")


@dataclass(frozen=True)
class Declaration:
    """One object, in the API's form. `place` is where it is declared, as FILE:LINE."""

    key: Key
    place: str
    spec: Spec = field(repr=False)


@dataclass(frozen=True)
class Directory:
    """The declarations, in the order in which they are applied."""

    name: str
    declarations: list[Declaration]


def read_directory(path: str, warn: Callable[[str], None]) -> Directory:
    """Read every specification and job file below `path`."""
    if not os.path.isdir(path):
        raise CliError(
            one_line(
                f"{path} is not a directory. To create one, run: nomadpy cluster export {path}"
            )
        )
    reader, files = _Reader(warn), list(_files(path))
    for file in files:
        if file.endswith(".hcl") and not file.endswith(_JOB_SUFFIXES):
            reader.read_file(file)
    if len(reader.names) != 1:
        raise CliError(
            one_line(
                f'{path} needs exactly one block such as `directory "acme" {{}}`, and has {len(reader.names)}. '
                "The cluster records what it creates under that name, so give each directory its own."
            )
        )
    project_folders = {
        os.path.dirname(os.path.realpath(file))
        for row in reader.declarations.values()
        if row.key.kind == "stack"
        for file in row.spec["Files"]
    }
    for file in files:
        if os.path.realpath(file) in reader.used_files:
            continue
        if file.endswith(_JOB_SUFFIXES):
            reader.add_job_file(file)
        elif (
            os.path.basename(file) in COMPOSE_FILES
            and os.path.dirname(os.path.realpath(file)) not in project_folders
        ):
            relative = os.path.relpath(file, path)
            raise CliError(
                one_line(
                    f'No stack uses {file}. Add a block such as `stack "NAME" {{ files = ["{relative}"] }}`.'
                )
            )
    declarations = sorted(reader.declarations.values(), key=lambda row: in_order(row.key))
    return Directory(reader.names[0], declarations)


def _files(root: str) -> Iterator[str]:
    """Of an application's own directory, only the Compose file counts, because the rest is its source code."""

    def fail(error: OSError) -> None:
        # What cannot be read would look as if it had been removed, and be pruned.
        raise CliError(one_line(f"Cannot read {error.filename}: {error.strerror}."))

    count = 0
    for folder, folders, names in os.walk(root, onerror=fail, followlinks=True):
        count += len(folders) + len(names)
        if count > MAX_FILES:
            raise CliError(
                one_line(
                    f"{root} has more than {MAX_FILES} files. Name the directory with the specifications."
                )
            )
        folders[:] = sorted(name for name in folders if not name.startswith("."))
        compose_files = [name for name in COMPOSE_FILES if name in names]
        if compose_files and folder != root:
            folders.clear()
            names[:] = compose_files[:1]
        visible = (name for name in sorted(names) if not name.startswith("."))
        yield from (os.path.join(folder, name) for name in visible)


class _Reader:
    def __init__(self, warn: Callable[[str], None]) -> None:
        self._warn = warn
        self.names: list[str] = []
        self.declarations: dict[Key, Declaration] = {}
        self.used_files: set[str] = set()

    def read_file(self, path: str) -> None:
        source = read_file(path)
        try:
            document = read(source, name=path)
            for entry in document.body.entries:
                line = source.count("\n", 0, entry.start) + 1
                self._read_block(document, entry, path, f"{path}:{line}")
        except HclError as error:
            # The remaining lines quote the file, which has a secret if that is what the error is about.
            is_about_secret = "${secret.NAME}" in error.message
            message = error.message.partition("\n")[0] if is_about_secret else error.message
            raise CliError(message) from None

    def _read_block(self, document: Document, entry: Entry, path: str, place: str) -> None:
        kind, body = entry.name, entry.value
        if kind not in _BLOCKS:
            hint = did_you_mean(kind, _BLOCKS) or f"Valid blocks: {', '.join(_BLOCKS)}."
            raise document.error(entry, f'unknown block "{kind}"', hint)
        has_label = kind not in _UNLABELED
        if not (isinstance(body, Part) and body.is_block and len(entry.labels) == has_label):
            form = f'{kind} "name" {{ ... }}' if has_label else f"{kind} {{ ... }}"
            raise document.error(entry, f"a {kind} block must have the form {form}")
        label = entry.labels[0] if has_label else ""
        if has_label and not (0 < len(label) <= _MAX_LABEL and label.isprintable()):
            raise document.error(entry, f"a name must have 1 to {_MAX_LABEL} printable characters")
        if kind == "directory":
            read_body(body, {}, document)
            if not re.fullmatch(NAME_PATTERN, label, re.ASCII):
                raise document.error(
                    entry, "use up to 64 letters, digits, dots, hyphens and underscores"
                )
            self.names.append(label)
        elif kind == "settings":
            schema = {row.name: Field(row.name, _setting) for row in body.entries}
            for name, value in read_body(body, schema, document).items():
                self._add_setting(name, value, place)
        elif kind == "job" and any(row.name in ("group", "task") for row in body.entries):
            raise document.error(entry, "a job file's name must end in .nomad.hcl")
        else:
            spec = read_body(body, _schema_of(kind), document)
            self._add_block(kind, label, spec, os.path.dirname(path), place)

    def _add_setting(self, name: str, value: str | Reference, place: str) -> None:
        if name in SETTINGS and SETTINGS[name].is_secret and not isinstance(value, Reference):
            raise CliError(
                one_line(
                    f'{place}: {name} is a secret. Write "${{secret.NAME}}", and pass its value with -secrets.'
                )
            )
        if isinstance(value, Reference) and name in SETTINGS and not SETTINGS[name].is_secret:
            raise CliError(
                one_line(f"{place}: {name} is not stored as a secret, so write its value.")
            )
        self._add(Key("setting", name), place, {"Name": name, "Value": value})

    def _add_block(self, kind: str, label: str, spec: Spec, folder: str, place: str) -> None:
        declared_namespace = spec.pop("Namespace", "")
        namespace = declared_namespace or KINDS[kind].default_namespace
        if "/" in namespace:
            raise CliError(one_line(f'{place}: "{namespace}" is not the name of a namespace.'))
        key = Key(kind, f"{namespace}/{label}" if namespace else label)
        if _has_stray_reference(spec):
            raise CliError(
                one_line(f"{place}: only a field that is stored as a secret can refer to one.")
            )
        if kind == "backup":
            self._add(BACKUP, place, spec)
        elif kind == "job":
            [path] = self._paths([spec.get("File", "")], folder, place)
            self.add_job_file(path, declared_namespace, spec.get("Variables", {}), label)
        elif kind == "stack":
            self._add_stack(key, spec, folder, place)
        elif kind in ("variable", "postgres", "binding_rule"):
            self._add(key, place, spec)
        else:
            defaults = {"TokenLocality": "local"} if kind == "auth_method" else {}
            self._add(key, place, defaults | spec | {"Name": label})

    def _add_stack(self, key: Key, spec: Spec, folder: str, place: str) -> None:
        if not _STACK_NAME.fullmatch(key.label):
            raise CliError(
                one_line(
                    f"{place}: a stack's name can have lowercase letters, digits and inner hyphens."
                )
            )
        variables = spec.pop("Variables", None)
        if variables:
            name = f"{key.namespace}/{variables_path(key.label)}"
            self._add(Key("variable", name), place, {"Items": variables})
        if spec.get("Files"):
            for name in ("Files", "EnvFiles"):
                spec[name] = self._paths(spec.get(name, []), folder, place)
            self._add(key, place, spec)
        elif spec or not variables:
            raise CliError(
                one_line(
                    f"{place}: a stack needs files, or if something else deploys it, only variables."
                )
            )

    def _paths(self, names: list[str], folder: str, place: str) -> list[str]:
        paths = [os.path.normpath(os.path.join(folder, name)) for name in names]
        for name, path in zip(names, paths, strict=True):
            if not os.path.isfile(path):
                raise CliError(
                    one_line(
                        f'{place}: "{name}" is not a file. Paths are relative to the file that has them.'
                    )
                )
        self.used_files.update(map(os.path.realpath, paths))
        return paths

    def add_job_file(
        self,
        path: str,
        namespace: str = "",
        variables: dict[str, str] | None = None,
        name: str = "",
    ) -> None:
        """namespace, variables, name: from the job's block, if it has one."""
        job, submission = read_job(path, Variables(variables or {}), self._warn)
        if name and job["ID"] != name:
            raise CliError(one_line(f'{path} defines the job "{job["ID"]}", not "{name}".'))
        job["Namespace"] = namespace or job.get("Namespace") or DEFAULT_NAMESPACE
        key = Key("job", f"{job['Namespace']}/{job['ID']}")
        self._add(key, path, {"Job": job, "Submission": submission})

    def _add(self, key: Key, place: str, spec: Spec) -> None:
        if earlier := self.declarations.get(key):
            raise CliError(
                one_line(
                    f'{place}: {key.kind} "{key.name}" is already declared at {earlier.place}.'
                )
            )
        if len(self.declarations) >= MAX_OBJECTS:
            raise CliError(f"A directory can declare up to {MAX_OBJECTS} objects. Split this one.")
        self.declarations[key] = Declaration(key, place, spec)


def _schema_of(kind: str) -> Schema:
    namespace = {"namespace": Field("Namespace", text)} if KINDS[kind].default_namespace else {}
    return {**namespace, **KINDS[kind].schema}


def _setting(value: Any) -> str | Reference:
    if isinstance(value, str | int):
        return items({"": value})[""]
    raise ValueError("a string, a number or a boolean")


def _has_stray_reference(value: Any) -> bool:
    """Such a reference would be stored as text."""
    if isinstance(value, dict):
        return any(map(_has_stray_reference, value.values()))
    if isinstance(value, list):
        return any(map(_has_stray_reference, value))
    return isinstance(value, str) and "${secret." in value
