"""The user's files, and the options for turning them into a stack."""

import functools
import json
import os
import re
import shlex
import sys
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass

from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.importers.compose.loading.variables import read_env
from nomadpy.importers.compose.project import ACCEPT
from nomadpy.importers.inputs import MAX_FILE_BYTES, Inputs, Sandbox
from nomadpy.importers.report import (
    ACCEPTED,
    NOT_TAKEN,
    Finding,
    accepting,
    by_severity,
    condensed,
    findings,
)
from nomadpy.importers.saved_project import SavedProject
from nomadpy.importers.stack_storage import StackStorage
from nomadpy.local.hcl_job import Variables
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.files.presence import exists
from nomadpy.runtime.printable import each_line
from nomadpy.stacks.building.known_images import KnownImages

MAX_COPIED_ENTRIES = 100
_MOUNT_OPTION = re.compile(r"^volumes\.|\.volumes\[")
_IGNORED_EDITS = ("its local changes", "the stack's value")
"""These findings explain why an edit has no effect, so they are always shown."""


@dataclass(frozen=True, kw_only=True)
class Sources:
    """The fields are the options of `nomadpy up`. attach_builds: see `ImageBuilder`."""

    paths: list[str]
    name: str = ""
    namespace: str = ""
    services: Sequence[str] = ()
    with_dependencies: bool = True
    env_files: Sequence[str] = ()
    profiles: Sequence[str] = ()
    variables: Variables | None = None
    reseed: Sequence[str] = ()
    keep_volumes: Sequence[str] = ()
    """The mounted paths whose volumes stay as they are, whatever the local files hold."""
    start_empty: bool = False
    copy_volumes: bool = False
    copy_from: str = ""
    """With `copy_volumes`, HOST[:PROJECT] or `local`."""
    map_host_dirs: bool = False
    strict: bool = False
    accept: Sequence[str] = ()
    """The names of the findings that must not stop the deployment."""
    prune: bool = False
    attach_builds: bool = False
    build_host: str = ""
    keep_missing: bool = False
    clear_missing: bool = False
    ignore_mount_options: bool = False
    pull: bool = False
    force_recreate: bool = False
    resolve_image: str = "changed"
    """When to ask a registry for a tag's digest: `always`, if the tag has `changed`, or `never`."""
    saved: SavedProject | None = None
    """Replaces this machine's files, environment and Docker."""
    repeat_findings: bool = True
    """Whether to report what the last deployment already did."""
    sandbox: Sandbox | None = None
    reconcile: bool = False
    """Whether to prune, and to undo manual scaling."""
    resets_counts: bool = False
    """Whether to undo manual scaling, without pruning."""
    pending_items: Mapping[str, Mapping[str, str]] = frozendict()
    """For a read-only plan, the items that will be stored before the deployment, by their variable's path."""
    is_read_only: bool = False
    """Whether to build and upload nothing. Such a plan can be shown or saved, but not applied."""
    images: KnownImages | None = None
    """Replaces every build, and every lookup of a tag."""

    def __post_init__(self) -> None:
        if self.services and (self.reseed or self.copy_volumes):
            raise UsageError(
                "-reseed and -copy-volumes take no service names, because services can share a volume."
            )

    @property
    def prunes(self) -> bool:
        """Whether to remove the jobs that the files no longer define."""
        return self.prune or self.reconcile

    @property
    def is_redeployment(self) -> bool:
        """Whether the files are those of a running release."""
        return bool(self.saved and self.saved.job_digests)

    def accepting(self, report: list[Finding]) -> list[Finding]:
        """Mark the findings that the options accept."""
        names = set(self.accept)
        if self.ignore_mount_options:
            lost = (row for row in report if row.kind == NOT_TAKEN)
            names.update(row.name for row in lost if _MOUNT_OPTION.search(row.path))
        return accepting(report, names)

    @functools.cached_property
    def _load(self) -> Callable[[str], bytes]:
        """The files may be converted several times, and a pipe can be read only once."""
        return functools.cache(_load)

    def inputs(self) -> Inputs:
        """Return what an importer needs to read the files."""
        if self.namespace == "*":
            raise UsageError("Specify a single namespace instead of *")
        inputs = Inputs(
            self.paths,
            self._load,
            SystemClock.now_ns(),
            self.name,
            self.namespace,
            os.environ,
            list_files=_list_files,
            is_file=lambda path: os.path.exists(path) and not os.path.isdir(path),
            storage=lambda _: StackStorage(map_host_dirs=self.map_host_dirs),
            env_files=list(self.env_files),
            profiles=list(self.profiles),
            sandbox=self.sandbox,
        )
        return self.saved.replaying(inputs) if self.saved else inputs


def read_env_files(paths: Sequence[str], warn: Callable[[str], None]) -> dict[str, str]:
    """Return the variables in Compose env files. Raises CliError."""
    inputs, values = Inputs(list(paths), _load), dict[str, str]()
    try:
        for path in paths:
            values |= read_env(inputs.text(path), path, {**values, **os.environ}, inputs.reported)
    except NomadError as error:
        raise CliError(f"Error: {error.message}") from error
    report_findings(findings(inputs.reported, {}), warn, strict=False)
    return values


def report_findings(
    report: list[Finding],
    warn: Callable[[str], None],
    *,
    strict: bool,
    known: Collection[str] = (),
    difference: str = "differs",
) -> None:
    """Pass on an import's report. If `strict`, raise CliError for a blocker or a field that was not converted.

    known: the keys of findings that are only counted. difference: the label for a field that behaves differently.
    """
    shown = [
        row
        for row in report
        if strict or row.key not in known or row.reason.startswith(_IGNORED_EDITS)
    ]
    if shown:
        rows = condensed(by_severity(shown))
        rows = [row._replace(kind=difference) if row.kind == "differs" else row for row in rows]
        warn(each_line(map(str, rows)))
    if hidden := len(report) - len(shown):
        warn(f"Earlier findings that still apply: {hidden}. `up -dry-run` lists them.")
    if strict and any(entry.stops for entry in report):
        raise CliError(
            "No changes were made because some fields cannot be converted. "
            'Resolve the lines marked "blocker" or "not imported", or omit -strict.'
        )


def require_accepted(report: list[Finding], sources: Sources, *, is_compose: bool) -> list[Finding]:
    """Return the report of a deployment. Raises CliError if it has a finding that stops it and is not accepted."""
    in_files = [row.name for row in report if row.kind == ACCEPTED]
    report = sources.accepting(report)
    stopping = by_severity(row for row in report if row.stops)
    if not stopping:
        return report
    names = list(dict.fromkeys(row.name for row in stopping))
    flags = shlex.join(word for name in names for word in ("-accept", name))
    lines = ["No changes were made, because the deployment would not do what the files say:"]
    lines += [f"  {row}" for row in stopping]
    if is_compose:
        listed = json.dumps(list(dict.fromkeys([*in_files, *names])), ensure_ascii=False)
        lines += [
            "Change these fields. To deploy without what they ask for, set this top-level key in the Compose file:",
            f"  {ACCEPT}: {listed}",
        ]
    else:
        lines += ["Change these fields. To deploy without what they ask for, add:", f"  {flags}"]
    raise CliError(each_line(lines))


def _load(path: str) -> bytes:
    if path == "-":
        return sys.stdin.buffer.read(MAX_FILE_BYTES + 1)
    with open(path, "rb") as file:
        return file.read(MAX_FILE_BYTES + 1)


def _list_files(directory: str) -> list[str] | None:
    """See Inputs.list_files. Links, special files and large trees are not copied."""
    paths: list[str] = []
    budget = MAX_COPIED_ENTRIES
    try:
        pending = [directory] if exists(directory) or os.path.islink(directory) else []
        while pending:
            with os.scandir(pending.pop()) as entries:
                for entry in entries:
                    budget -= 1
                    if budget < 0 or entry.is_symlink() or not (entry.is_dir() or entry.is_file()):
                        return None
                    (pending if entry.is_dir() else paths).append(entry.path)
    except OSError:
        return None
    return sorted(os.path.relpath(path, directory) for path in paths)
