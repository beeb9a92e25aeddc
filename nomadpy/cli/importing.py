"""`import`: turn the files of another orchestrator into job files; print, write or run them."""

from __future__ import annotations

import json
import os
import shlex
import sys

from nomadpy.cli.client import settings_from
from nomadpy.cli.command import Call, command
from nomadpy.cli.errors import CliError, UsageError
from nomadpy.cli.flags import Flag, text
from nomadpy.cli.output import each_line, now_ns, say, warn
from nomadpy.cli.stack_apply import apply, supply_command
from nomadpy.errors import NomadError
from nomadpy.importers.inputs import MAX_FILE_BYTES, Inputs
from nomadpy.importers.jobs.stack import Stack
from nomadpy.importers.model import slug
from nomadpy.importers.registry import FORMATS, convert
from nomadpy.importers.report import NOT_TAKEN, Finding

STRICT = Flag("strict", "Do nothing, and exit with 1, if any field is not taken.")
APPLYING = (
    Flag("detach", "Return when the jobs are registered, without following them."),
    Flag("prune", "Remove the jobs of the stack that are no longer in the files."),
    STRICT,
)


@command(
    "import [options] <format> <file>...",
    f"""Turn the files of another orchestrator into job files, and print them; - is standard input.

Formats: {", ".join(FORMATS)}.
A report on standard error names each field that is not taken, or has another effect here.""",
    flags=(
        Flag("apply", "Create the variables and volumes, and run the jobs."),
        text(
            "name",
            "The name of the stack; without it, that of the Compose project or the first file.",
            "stack",
        ),
        text("out", "Write the jobs, variables and volumes as files into this folder.", "folder"),
        *APPLYING,
    ),
    operands=(2, None),
    examples=("nomadpy import compose compose.yaml",),
)
def import_(call: Call) -> int:
    """Convert, then print, write or apply."""
    options = call.options
    if not options.on("apply") and (options.on("prune") or options.on("detach")):
        raise UsageError("-prune and -detach need -apply")
    stack = converted(call, call.operand(), call.operands[1:], options.text("name"))
    if options.text("out"):
        _write(stack, options.text("out"))
    if options.on("apply"):
        return apply(call, stack)
    if not options.text("out"):
        say("\n".join(job.text for job in stack.jobs).rstrip("\n"))
        if len(stack.jobs) > 1 or stack.volumes or any(one.imported for one in stack.variables):
            warn(
                "A job file holds one job, and no secrets or volumes: -out FOLDER writes all of them, -apply runs them."
            )
    for one in stack.variables:
        if one.supplied:
            warn(f"Store the secrets that the files only name: {supply_command(one)}")
    return 0


def converted(call: Call, format_: str, paths: list[str], name: str) -> Stack:
    """Read files and print the report. Raises CliError."""
    namespace = settings_from(call.options).namespace
    if namespace == "*":
        raise UsageError("Name one namespace, not *")
    try:
        stack, report = convert(
            format_, Inputs(paths, _load, now_ns(), name, namespace, os.environ)
        )
    except NomadError as error:
        raise CliError(f"Error importing: {error.message}") from error
    show_report(call, report)
    return stack


def show_report(call: Call, report: list[Finding]) -> None:
    """Print it. Raises CliError with -strict when a field is not taken."""
    if report:
        warn(each_line(map(str, report)))
    if call.options.on("strict") and any(one.kind == NOT_TAKEN for one in report):
        raise CliError(
            "Nothing was done, because fields are not taken: remove them, or leave out -strict."
        )


def _load(path: str) -> bytes:
    if path == "-":
        return sys.stdin.buffer.read(MAX_FILE_BYTES + 1)
    with open(path, "rb") as file:
        return file.read(MAX_FILE_BYTES + 1)


def _files(stack: Stack) -> dict[str, tuple[str, str]]:
    """By name: the command that takes the file, and its text."""

    def name(namespace: str, own: str) -> str:
        return own if namespace == "default" else f"{slug(namespace)}.{own}"

    found = {}
    for one in stack.variables:
        if one.imported:
            spec = {"Namespace": one.namespace, "Path": one.imported_path, "Items": one.imported}
            found[name(one.namespace, f"{one.job}.nv.json")] = (
                "var put -out=none @",
                json.dumps(spec, indent=2) + "\n",
            )
    for together in stack.volumes:
        for volume in sorted(together.names):
            own = volume.replace("[", ".").replace("]", "")
            found[name(together.namespace, f"{own}.volume.hcl")] = (
                "volume create ",
                together.specification(volume),
            )
    for job in stack.jobs:
        found[name(job.namespace, f"{job.id}.nomad.hcl")] = "job run ", job.text
    return found


def _write(stack: Stack, folder: str) -> None:
    files = {os.path.join(folder, name): one for name, one in _files(stack).items()}
    for path in filter(os.path.lexists, files):
        raise CliError(f"{path} exists already, so nothing was written: name another folder")
    try:
        os.makedirs(folder, exist_ok=True)
        for path, (_, content) in files.items():
            mode = 0o600 if path.endswith(".nv.json") else 0o666
            with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
                file.write(content.encode())
    except OSError as cause:
        raise CliError(f"{cause.filename or folder} cannot be written: {cause.strerror}") from cause
    say("The files are written. To run them:")
    namespaces = sorted({job.namespace for job in stack.jobs} - {"default"})
    lines = [f"namespace apply {shlex.quote(one)}" for one in namespaces]
    lines += [words + shlex.quote(path) for path, (words, _) in files.items()]
    say(each_line(f"  nomadpy {line}" for line in lines))
