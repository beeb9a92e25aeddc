"""Write the directory that describes a running cluster. Every stored secret becomes a reference. Functions raise CliError."""

import itertools
import json
import os
import re
from collections import defaultdict
from dataclasses import dataclass, field
from typing import Any

from nomadpy.api_client.client import escaped
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.routes.jobs import job_document, job_stubs
from nomadpy.api_client.routes.lookups import find
from nomadpy.api_client.routes.variables import read_items
from nomadpy.directory import databases
from nomadpy.directory.files import Directory
from nomadpy.directory.hcl_writer import block
from nomadpy.directory.kinds import KINDS, Key, in_order
from nomadpy.directory.objects import Cluster
from nomadpy.directory.plan import Clients, read_cluster
from nomadpy.directory.secrets import Reference
from nomadpy.local.specs.spec_file import Spec, as_written
from nomadpy.local.text_input import write_new
from nomadpy.models.cluster.directory import HIDDEN, NAME_PATTERN, StoredObject
from nomadpy.models.job_owner import owning_database, pool_job_id
from nomadpy.models.jobs.job import JobListStub
from nomadpy.models.jobs.preview import is_preview
from nomadpy.models.stacks.variables import variables_path
from nomadpy.postgres import urls
from nomadpy.runtime.printable import one_line
from nomadpy.stacks.deployed import read_stack
from nomadpy.stacks.jobs import stack_name
from nomadpy.stacks.stored_inputs import read_projects, variable_states

_FILES = {
    "node_pool": "node-pools.hcl",
    "quota": "namespaces.hcl",
    "namespace": "namespaces.hcl",
    "policy": "access.hcl",
    "role": "access.hcl",
    "auth_method": "access.hcl",
    "binding_rule": "access.hcl",
    "admission_policy": "admission.hcl",
    "alert_channel": "alerts.hcl",
    "backup": "cluster.hcl",
    "variable": "variables.hcl",
    "postgres": "databases.hcl",
    "job": "applications.hcl",
    "stack": "applications.hcl",
}
_STACK_VARIABLES = re.compile(re.escape(variables_path("")) + r"([a-z0-9-]+)")
_SUFFIXES = {"hcl2": ".nomad.hcl", "json": ".nomad.json"}


@dataclass
class Export:
    """The contents of each file by its relative path, the secrets that they refer to, and what they leave out."""

    files: dict[str, str] = field(default_factory=dict)
    secrets: list[str] = field(default_factory=list)
    omissions: list[str] = field(default_factory=list)


def export_cluster(clients: Clients, name: str = "", *, with_sources: bool = False) -> Export:
    """Describe the cluster. with_sources: include job and Compose files, in which users may have written secrets."""
    if name and not re.fullmatch(NAME_PATTERN, name, re.ASCII):
        raise CliError(
            "A directory's name must be 1 to 64 letters, digits, dots, hyphens or underscores."
        )
    response = read_cluster(clients.main, Directory("", []), {}).response
    if not response.is_management:
        raise CliError(
            "An export needs a management token, because it would be incomplete otherwise."
        )
    if not name:
        # Under another directory's name, it would prune what that one created and this one leaves out.
        taken = {record.name for record in response.records}
        names = (f"cluster-{number}" if number > 1 else "cluster" for number in itertools.count(1))
        name = next(name for name in names if name not in taken)
    return _Exporter(clients, Cluster(Directory(name, []), response), with_sources).run()


def write_export(path: str, export: Export) -> None:
    """Create the files in a directory that is new or empty."""
    try:
        os.makedirs(path, exist_ok=True)
        if any(not name.startswith(".") for name in os.listdir(path)):
            raise CliError(
                one_line(f"{path} is not empty. Export to a new directory, and compare the two.")
            )
        for name, text in export.files.items():
            os.makedirs(os.path.dirname(file := os.path.join(path, name)), exist_ok=True)
            write_new(file, text)
    except OSError as error:
        raise CliError(one_line(f"Cannot write to {path}: {error.strerror}.")) from error


class _Exporter:
    def __init__(self, clients: Clients, cluster: Cluster, with_sources: bool) -> None:
        self._clients = clients
        self._cluster = cluster
        self._with_sources = with_sources
        self._export = Export()
        self._blocks: dict[str, list[str]] = defaultdict(list)
        self._names: set[str] = set()
        self._stacks: dict[Key, Spec] = defaultdict(dict)

    def run(self) -> Export:
        self._blocks["cluster.hcl"].append(block("directory", self._cluster.directory.name, {}, {}))
        stored = self._cluster.stored
        settings = {
            key.name: row.spec["Value"] for key, row in stored.items() if key.kind == "setting"
        }
        if settings:
            values = self._with_references(dict(sorted(settings.items())))
            self._blocks["cluster.hcl"].append(block("settings", "", values, {}))
        # IDs are random, so rules and roles would have another order in each cluster.
        for key, row in sorted(stored.items(), key=self._position):
            if key.kind == "postgres":
                self._add_database(key, row)
            elif key.kind != "setting":
                self._add_object(key, row)
        stubs = job_stubs(self._clients.main, "*")
        self._add_variables(stubs)
        self._add_applications(stubs)
        for file, blocks in self._blocks.items():
            self._export.files[file] = "\n\n".join(blocks) + "\n"
        return self._export

    def _position(self, pair: tuple[Key, StoredObject]) -> tuple[int, str, str]:
        key, row = pair
        if key.kind == "binding_rule":
            return in_order(key), self._rule_label(row), row.spec["Selector"]
        return in_order(key), key.name, ""

    def _add(self, key: Key, values: Spec) -> None:
        kind = KINDS[key.kind]
        namespace = {"namespace": key.namespace} if key.namespace != kind.default_namespace else {}
        label = "" if key.kind == "backup" else key.label
        self._blocks[_FILES[key.kind]].append(
            block(key.kind, label, namespace | values, kind.schema)
        )

    def _add_object(self, key: Key, row: StoredObject) -> None:
        if key.kind == "binding_rule" and key.name == row.name:
            key = Key(key.kind, self._unique(self._rule_label(row), "-", self._cluster.rule_ids))
        values = as_written(row.spec, KINDS[key.kind].schema)
        if key.kind in ("auth_method", "alert_channel", "backup"):
            prefix = ("backup",) if key.kind == "backup" else (key.namespace, key.label)
            values = self._with_references(values, *prefix)
        self._add(key, values)

    def _rule_label(self, rule: StoredObject) -> str:
        records = self._cluster.response.records
        known = {rule_id: label for record in records for label, rule_id in record.rule_ids.items()}
        described = f"{rule.spec['AuthMethod']}-{rule.spec['BindName'] or rule.spec['BindType']}"
        return known.get(rule.name) or re.sub(r"[^\w-]+", "-", described).strip("-")[:100]

    def _add_database(self, key: Key, row: StoredObject) -> None:
        database, is_running = databases.read_database(self._clients.of(key), key, row)
        if not is_running:
            self._omit(key, "it is not running")
            return
        settings = databases.settings_of(database)
        if settings["backup"] != "cluster" and not settings["backup"]:
            del settings["retention"]
        self._add(key, as_written(settings, KINDS[key.kind].schema))

    def _add_variables(self, stubs: list[JobListStub]) -> None:
        """Variables that commands maintain for themselves are left out."""
        client = self._clients.main
        databases_ = {key.name for key in self._cluster.stored if key.kind == "postgres"}
        stack_jobs = {f"{job.namespace}/{job.id}" for job in stubs if stack_name(job)}
        for row in client.get("/v1/vars", {"namespace": "*"}, doing="listing variables") or ():
            namespace, path = row["Namespace"], row["Path"]
            job_id, _, rest = path.removeprefix("nomad/jobs/").partition("/")
            job = f"{namespace}/{job_id}" if path.startswith("nomad/jobs/") else ""
            stack = _STACK_VARIABLES.fullmatch(path)
            is_internal = "/~" in path or (rest and job in (*databases_, *stack_jobs))
            if row.get("Lock") or (is_internal and not stack):
                continue
            items = read_items(client, path, namespace)
            # A database hands out its own URLs, with passwords that only it can choose.
            names = sorted(name for name, value in items.items() if not urls.parse(value))
            prefix = stack[1] if stack else path.removeprefix("nomad/jobs/")
            references = self._with_references(dict.fromkeys(names, HIDDEN), namespace, prefix)
            if references and stack:
                self._stacks[Key("stack", f"{namespace}/{stack[1]}")]["variables"] = references
            elif references:
                self._add(Key("variable", f"{namespace}/{path}"), {"items": references})

    def _add_applications(self, stubs: list[JobListStub]) -> None:
        stacks: dict[Key, None] = {}
        pools = {pool_job_id(job.id) for job in stubs}
        for job in stubs:
            name = stack_name(job)
            if name and not is_preview(name):
                stacks[Key("stack", f"{job.namespace}/{name}")] = None
            elif not (name or job.parent_id or job.stop or owning_database(job) or job.id in pools):
                self._add_job(Key("job", f"{job.namespace}/{job.id}"), job)
        for key in stacks:
            self._stacks[key] = self._stack_files(key) | self._stacks[key]
        for key, values in self._stacks.items():
            if values:
                self._add(key, values)

    def _add_job(self, key: Key, stub: JobListStub) -> None:
        if not self._with_sources:
            self._omit(key, "its file may contain secrets; -sources includes it")
            return
        client = self._clients.of(key)
        job = job_document(client, key.label)
        if job is None or (stub.type in ("batch", "sysbatch") and stub.status == "dead"):
            self._omit(key, "it has finished, and applying it later would run it again")
            return
        path = f"/v1/job/{escaped(key.label)}/submission"
        submission = find(client, path, version=str(job["Version"])) or {}
        if submission.get("VariableFlags") or submission.get("Variables"):
            self._omit(key, "it was submitted with variables, which may be secret")
            return
        suffix = _SUFFIXES.get(submission.get("Format", ""))
        source = submission["Source"] if suffix else json.dumps({"Job": job}, indent=2) + "\n"
        stem = self._unique(f"jobs/{key.namespace}/{re.sub(r'[^\w-]', '_', key.label)}", "-")
        file = stem + (suffix or _SUFFIXES["json"])
        self._export.files[file] = source
        self._add(key, {"file": file})

    def _stack_files(self, key: Key) -> Spec:
        if not self._with_sources:
            self._omit(key, "its files may contain secrets; -sources includes them")
            return {}
        client = self._clients.of(key)
        state = read_stack(client, key.namespace, key.label)
        project = next(reversed(read_projects(client, state)), None)
        if project is None:
            self._omit(key, "the cluster has no copy of its files; add them to its block")
            return {}
        has_uploads = any(
            tag != image for tags in project.images.values() for tag, image in tags.items()
        )
        # Mounted files are left out, because Compose secrets are among them.
        if set(project.sizes) != set(project.paths) or project.trees or has_uploads:
            self._omit(
                key, "it uses local files or an uploaded image; add its Compose files to its block"
            )
            return {}
        files = []
        for position, path in enumerate(project.paths):
            name = "compose.yaml" if position == 0 else f"compose.{position + 1}.yaml"
            files.append(f"stacks/{key.namespace}/{re.sub(r'[^\w-]', '_', key.label)}/{name}")
            self._export.files[files[-1]] = project.contents[path].decode(errors="replace")
        stored = self._stacks[key].get("variables", {})
        states = variable_states(client, state)
        has_local_values = any(name not in stored and states[name] == "deployed" for name in states)
        return {"files": files} | ({"keep_missing": True} if has_local_values else {})

    def _with_references(self, value: Any, *words: str) -> Any:
        if isinstance(value, dict):
            return {key: self._with_references(item, *words, key) for key, item in value.items()}
        if value != HIDDEN:
            return value
        text = "_".join(word for word in words if word not in ("default", "*", "config", "storage"))
        name = re.sub(r"[^A-Z0-9]+", "_", text.upper()).strip("_")[:100]
        name = self._unique(name if name[:1].isalpha() else f"SECRET_{name}", "_")
        self._export.secrets.append(name)
        return Reference(name)

    def _unique(self, name: str, separator: str, taken: dict[str, str] | None = None) -> str:
        candidate, number = name, 1
        while candidate.lower() in self._names or candidate in (taken or {}):
            number += 1
            candidate = f"{name}{separator}{number}"
        self._names.add(candidate.lower())
        return candidate

    def _omit(self, key: Key, reason: str) -> None:
        self._export.omissions.append(one_line(f'Left out {key.kind} "{key.name}": {reason}.'))
