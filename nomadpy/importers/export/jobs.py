"""Wrap a job in fields that track reads, and parse the parts that all export targets share."""

import posixpath
import re
from collections.abc import Iterator
from typing import Any, NamedTuple

import msgspec

from nomadpy.importers.collisions import TakenNames
from nomadpy.importers.model import slug
from nomadpy.importers.source import Field, field_of
from nomadpy.jobspec.canonical.canonicalize import canonicalize
from nomadpy.jobspec.interpolate import interpolate, references
from nomadpy.jobspec.parsing.decode import decode
from nomadpy.jobspec.parsing.document import read_json
from nomadpy.models.images import PLATFORM_PATTERN
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.stack_meta import FRESH_CONTAINERS_KEY, STACK_KEY
from nomadpy.models.nodes.proxy import REDIRECTED_PREFIX
from nomadpy.runtime.units import SECOND

FIRST_CHOSEN_PORT = 20000
_STATE = "Name Region Status StatusDescription Stable Version SubmitTime CreateIndex ModifyIndex JobModifyIndex Update".split()
_DIRECTORIES = {
    "NOMAD_TASK_DIR": "/local",
    "NOMAD_ALLOC_DIR": "/alloc",
    "NOMAD_SECRETS_DIR": "/secrets",
}
_IMPLIED = ("attr.nomad.", "attr.nomadpy.features", "attr.plugins.cni.", "attr.os.signals")
"""Attributes of the implicit constraints that servers and imports add to require agent features."""
_RUNTIME_PREFIXES = ("NOMAD_", "attr.", "meta.", "node.", "secret.")


def job_fields(raw: dict[str, Any]) -> Field:
    """Wrap a job in wire case. Fields with default values are marked as read."""
    job = _fields(raw)
    service = {"Name": "-", "Checks": [{"Name": "-"}]}
    task = {
        "Name": "-",
        "Services": [service],
        "Templates": [{"DestPath": "-"}],
        "VolumeMounts": [{"Volume": "-"}],
    }
    port = [{"Label": "-"}]
    group = {
        "Name": "-",
        "Tasks": [task],
        "Services": [service],
        "Networks": [{"DynamicPorts": port, "ReservedPorts": port}],
    }
    _accept_defaults(job, _fields({"ID": "-", "Type": job["Type"].text(), "TaskGroups": [group]}))
    job.ignore(*_STATE)
    job["Meta"].ignore(STACK_KEY, FRESH_CONTAINERS_KEY)
    return job


def _fields(raw: dict[str, Any]) -> Field:
    job = canonicalize(decode(raw, Job))
    root = field_of(read_json(msgspec.json.encode(job).decode(), job.id), job.id)
    for child in root.walk():
        child.line = 0
    return root


def _accept_defaults(field: Field, defaults: Field | None) -> None:
    known = defaults.value if defaults is not None else None
    if isinstance(field.value, dict):
        for key, child in field.value.items():
            _accept_defaults(child, known.get(key) if isinstance(known, dict) else None)
    elif isinstance(field.value, list):
        for child in field.value:
            _accept_defaults(child, known[0] if known and isinstance(known, list) else None)
    else:
        field.read = field.value in (("", "0", "false") if known is None else (known,))


def seconds(field: Field) -> int:
    """Return a duration field in whole seconds."""
    return round(field.number(most=2**63) / SECOND)


def given(**values: Any) -> dict[str, Any]:
    """The values that are not None, false or empty."""
    return {k: v for k, v in values.items() if v is not False and v not in (None, "", [], {})}


class Bind(NamedTuple):
    """An entry in a container's `volumes`."""

    source: str
    target: str
    read_only: bool
    origin: Field


class Unit:
    """A group and its containers. ports: container ports by label. static: static host ports."""

    def __init__(self, job: Field, group: Field) -> None:
        self.job, self.group = job, group
        parts = job["ID"].text(), group["Name"].text()
        self.name = slug(*parts[: len(list(job["TaskGroups"]))])
        self.namespace = str(job["Namespace"].value)
        self.tasks = [task for task in group["Tasks"] if task["Driver"].text() == "docker"]
        for task in group["Tasks"]:
            task["Config"].ignore("ports")
            _accept_defaults(task["RestartPolicy"], group["RestartPolicy"])
            if task not in self.tasks:
                task.skip("only docker tasks have an image")
        self.ports: dict[str, int] = {}
        self.static: dict[str, int] = {}
        for network in group["Networks"]:
            for mode in ("bridge", "host"):
                network.accept(Mode=mode)
            for port in (*network["ReservedPorts"], *network["DynamicPorts"]):
                label, container_port = port["Label"].text(), max(0, port["To"].integer(least=-1))
                self.static[label] = port["Value"].port()
                self.ports[label] = (
                    container_port or self.static[label] or FIRST_CHOSEN_PORT + len(self.ports)
                )
        self.services = [
            service for holder in (group, *self.tasks) for service in holder["Services"]
        ]
        for service in self.services:
            service.ignore("Name", "Namespace", "Provider", "TaskName")

    def port(self, label: Field) -> int:
        """Resolve a label or number to a container port, or 0."""
        return label.port() if label.text().isdecimal() else self.ports.get(label.text(), 0)

    def text(self, field: Field) -> str:
        """Return the string as the task sees it, resolving what is known before it runs."""
        known = _DIRECTORIES | self._port_variables()
        if any(
            reference.startswith(_RUNTIME_PREFIXES) and reference not in known
            for reference in references(field.text())
        ):
            field.differs("${...} references are not interpolated after export")
        return interpolate(field.text(), known)

    def _port_variables(self) -> dict[str, str]:
        return {f"NOMAD_PORT_{label}": str(port) for label, port in self.ports.items()}

    def words(self, *fields: Field) -> list[str]:
        """A command with its arguments."""
        return [self.text(item) for field in fields for item in field.each()]

    def environment(self, task: Field) -> dict[str, str]:
        """Return the environment, including the port variables."""
        return self._port_variables() | {
            key: self.text(item) for key, item in task["Env"].entries().items()
        }

    def checks(self, task: Field) -> Iterator[tuple[Field, int]]:
        """Yield a task's checks and their ports. Checks without a task belong to the first main task."""
        first = next((candidate for candidate in self.tasks if not candidate["Lifecycle"]), task)
        for service in self.services:
            for check in service["Checks"]:
                check.ignore("Name")
                check.ignore("Strict")
                owner = (
                    check["TaskName"].text() or service["TaskName"].text() or first["Name"].text()
                )
                if owner == task["Name"].text():
                    yield check, self.port(check["PortLabel"]) or self.port(service["PortLabel"])

    def storage(self, task: Field) -> tuple[dict[str, str], list[Bind]]:
        """Return plain-text templates by container path, and all other bind mounts."""
        files = {}
        for template in task["Templates"]:
            data = template["EmbeddedTmpl"].text()
            if (
                not data
                or template["Envvars"].flag()
                or (template["LeftDelim"].text() or "{{") in data
            ):
                template.skip(
                    "templates are not rendered after export, and variables are never exported"
                )
            else:
                files[posixpath.join("/", self.text(template["DestPath"]))] = data
        binds = []
        moved = {}
        for template in task["Config"]["volumes"]:
            source, target, mode = [*self.text(template).split(":"), "", ""][:3]
            if (path := posixpath.join("/", source)) in files:
                moved[target] = path
            else:
                binds.append(Bind(source, target, "ro" in mode.split(","), template))
        kept = {path: data for path, data in files.items() if path not in moved.values()}
        return kept | {target: files[path] for target, path in moved.items()}, binds

    def subpath(self, task: Field, mount: Field) -> str:
        """The part of its volume that a mount shows, or "" for all of it."""
        parts = task["Config"]["volume_subpath"].each()
        paths = {
            posixpath.normpath(part["target"].text()): self.text(part["path"]) for part in parts
        }
        return paths.get(posixpath.normpath(mount["Destination"].text()), "")

    def volume(self, mount: Field) -> str:
        """The name of the volume that a task mounts."""
        volume = self.group["Volumes"][mount["Volume"].text()]
        volume.ignore("Name", "Type")
        return slug(volume["Source"].text())

    def constraints(self) -> Iterator[tuple[Field, str, str, str]]:
        """Return the constraints with their attribute, operator and value. The caller reports unsupported ones."""
        for constraint in (
            constraint
            for holder in (self.job, self.group, *self.tasks)
            for constraint in holder["Constraints"]
        ):
            attribute = re.sub(r"^\$\{|\}$", "", constraint["LTarget"].text())
            if attribute.startswith(_IMPLIED) or str(constraint["RTarget"].value).startswith(
                PLATFORM_PATTERN
            ):
                constraint.ignore("Operand", "RTarget")
                continue
            yield constraint, attribute, constraint["Operand"].text(), constraint["RTarget"].text()


def memory_mb(task: Field) -> tuple[int, int]:
    """The reservation, and the limit or 0."""
    reserved = task["Resources"]["MemoryMB"].integer()
    limit_mb = task["Config"]["memory_hard_limit"].integer(least=-1) or task["Resources"][
        "MemoryMaxMB"
    ].integer(least=-1)
    return reserved, 0 if limit_mb < 0 else max(limit_mb, reserved)


def extra_hosts(task: Field) -> list[str]:
    """Return the extra hosts, except those that an import added."""
    hosts = task["Config"]["extra_hosts"].texts()
    return [host for host in hosts if f":{REDIRECTED_PREFIX}" not in host and "${" not in host]


def units_of(jobs: list[Field]) -> list[Unit]:
    """The groups that have a main container."""
    units: dict[str, Unit] = {}
    for unit in (Unit(job, group) for job in jobs for group in job["TaskGroups"]):
        if all(task["Lifecycle"] for task in unit.tasks):
            unit.group.skip("only docker tasks have an image")
        elif units.setdefault(unit.name, unit) is not unit:
            raise unit.group.error(f'would create a second "{unit.name}"; export them separately')
    _check_names(list(units.values()))
    return list(units.values())


def _check_names(units: list[Unit]) -> None:
    taken = TakenNames()
    for unit in units:
        for task in unit.tasks:
            name = task["Name"].text()
            taken.take("container", slug(name), name, task, unit)
        for volume in unit.group["Volumes"].entries().values():
            name = str(volume["Source"].value)
            taken.take("volume", slug(name), name, volume)
