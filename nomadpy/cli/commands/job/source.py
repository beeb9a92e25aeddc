"""The `job init` and `fmt` commands, which create and format job files."""

import contextlib
import json
import os
import shlex
import shutil
from pathlib import Path
from urllib.parse import quote

from nomadpy.api_client.client import Client, Settings
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.settings import format_command
from nomadpy.cli.core.command import Call, command
from nomadpy.cli.core.flags import Flag, text
from nomadpy.cli.core.hints import target_flags
from nomadpy.cli.core.id_lookup import say_no_variables
from nomadpy.cli.core.output import say, warn
from nomadpy.local.text_input import read_file, write_new
from nomadpy.runtime.files.presence import is_file

_TEMPLATES = "nomad/job-templates/"
_QUERY_TIMEOUT_S = 3.0
_SUFFIXES = (".hcl", ".nomad")


@command(
    "job init [options] [<filename>]",
    "Create an example job file. The file name defaults to example.nomad.hcl. "
    "The example does not need an image registry. It uses the exec driver, or raw_exec if only that is available.",
    flags=(
        Flag(
            "list-templates",
            "List the cluster's job templates, which are the variables under nomad/job-templates.",
        ),
        Flag("short", "Omit comments and optional settings."),
        text(
            "template",
            "Use this job template from the cluster instead of the built-in example.",
            "name",
        ),
    ),
    operands=(0, 1),
    examples=("nomadpy job init web.nomad.hcl",),
)
def init(call: Call) -> int:
    """Create an example job file."""
    from nomadpy.cli.commands.job.example import LONG, SHORT

    if call.options.on("list-templates"):
        return _list_templates(call)
    if name := call.options.text("template"):
        content = _template(call, name)
    else:
        example = SHORT if call.options.on("short") else LONG
        content = example.replace('driver = "exec"', f'driver = "{_example_driver(call)}"')
    path = call.operand() or "example.nomad.hcl"
    write_new(path, content)
    say(f"Example job file written to {path}\nTo run it: {_run_command(call, path)}")
    return 0


def _run_command(call: Call, path: str) -> str:
    return shlex.join(["nomadpy", "job", "run", *target_flags(call.options), path])


def _example_driver(call: Call) -> str:
    """Prefer exec, because only dev agents enable raw_exec by default. exec needs root and an OCI runtime."""
    try:
        settings = call.client.settings
        if not settings.context and settings.address == Settings().address:
            # No cluster is selected, so the job will run on this host.
            has_runtime = shutil.which("runc") or shutil.which("crun")
            return "exec" if has_runtime and os.geteuid() == 0 else "raw_exec"
        with contextlib.closing(Client(settings, answer_s=_QUERY_TIMEOUT_S)) as client:
            nodes = client.get("/v1/nodes", doing="listing nodes")
    except CliError:
        return "exec"
    drivers = [node.get("Drivers") or {} for node in nodes if node["Status"] == "ready"]
    for name in ("exec", "raw_exec"):
        if any(reported.get(name, {}).get("Healthy") for reported in drivers):
            return name
    warn(
        "Warning: No node has the exec driver that the example uses. Run `nomadpy doctor` on a client."
    )
    return "exec"


def _list_templates(call: Call) -> int:
    rows = call.client.get("/v1/vars", {"prefix": _TEMPLATES}, doing="listing job templates")
    if not rows:
        say_no_variables(
            call.client,
            _TEMPLATES,
            "No job templates found. To create one, run: "
            + format_command(
                call.client.settings, "var set", [f"{_TEMPLATES}NAME", "template=@job.nomad.hcl"]
            ),
        )
    for row in rows:
        say(row["Path"].removeprefix(_TEMPLATES))
    return 0


def _template(call: Call, name: str) -> str:
    """Return the job file stored in a variable's `template` item."""
    response = call.client.raw("GET", f"/v1/var/{quote(_TEMPLATES + name, safe='/')}")
    if response.status == 404:
        raise CliError(
            f'Job template "{name}" not found. To list templates, run: nomadpy job init -list-templates'
        )
    if response.status != 200:
        raise call.client.failed(response, "reading the job template")
    items = json.loads(response.body).get("Items") or {}
    if "template" not in items:
        raise CliError(
            f'Variable {_TEMPLATES}{name} has no item "template". Store the job file in that item.'
        )
    return str(items["template"])


@command(
    "fmt [options] [<path>...]",
    "Format HCL files. A path can be a file, a directory, or - for stdin, and defaults to the current "
    "directory.\n\n"
    "The exit code is 1 on error or if -check finds an unformatted file, and 0 otherwise.",
    flags=(
        Flag(
            "check",
            "Check formatting without changing files. Exit with code 1 if any file is unformatted.",
        ),
        Flag("list", "List the files whose formatting changes. Defaults to true."),
        Flag("recursive", "Also format files in subdirectories."),
        Flag(
            "write",
            "Overwrite the files. Set to false to print the result instead. Defaults to true.",
        ),
    ),
    operands=(0, None),
    general=False,
    examples=("nomadpy fmt -check -recursive jobs",),
)
def format_files(call: Call) -> int:
    """Format HCL files."""
    values = call.options.given
    check = call.options.on("check")
    writes = bool(values.get("write", True)) and not check
    status = 0
    for path in _files(call.operands or ["."], deep=call.options.on("recursive")):
        try:
            text = read_file(path)
            formatted = _formatted(text, path)
        except CliError as error:
            # Keep formatting the remaining files.
            warn(str(error))
            status = 1
            continue
        if not check and (path == "-" or not writes):
            say(formatted.removesuffix("\n"))
            continue
        if formatted == text:
            continue
        status = max(status, int(check))
        if values.get("list", True):
            say(path)
        if writes:
            _write(path, formatted)
    return status


def _files(operands: list[str], *, deep: bool) -> list[str]:
    files: list[str] = []
    for name in operands:
        path = Path(name)
        if name == "-" or not path.is_dir():
            files.append(name)
            continue
        entries = path.rglob("*") if deep else path.iterdir()
        files += sorted(
            str(entry) for entry in entries if entry.suffix in _SUFFIXES and is_file(entry)
        )
    return files


def _formatted(text: str, path: str) -> str:
    from nomadpy.hcl.diagnostics import DiagnosticError, NamedText
    from nomadpy.hcl.format import format_text

    try:
        return format_text(text)
    except DiagnosticError as error:
        name = "standard input" if path == "-" else path
        raise CliError(NamedText(name, text).shown(error.problem)) from error


def _write(path: str, text: str) -> None:
    """Write to a temporary file and rename it, so that a full disk cannot corrupt the original."""
    target = Path(path).resolve()
    temporary = target.with_name(f".{target.name}.{os.getpid()}.fmt")
    try:
        temporary.write_text(text, encoding="utf-8")
        shutil.copymode(target, temporary)
        temporary.replace(target)
    except OSError as cause:
        temporary.unlink(missing_ok=True)
        raise CliError(f"Cannot write {path}: {cause.strerror}") from cause
