"""`job init` and `fmt`: write job files."""

from __future__ import annotations

import json
from pathlib import Path
from urllib.parse import quote

from nomadpy.cli.command import Call, command
from nomadpy.cli.errors import CliError
from nomadpy.cli.files.text_input import read_file, write_new
from nomadpy.cli.flags import Flag, text
from nomadpy.cli.output import say, warn

_TEMPLATES = "nomad/job-templates/"
_SUFFIXES = (".hcl", ".nomad")


@command(
    "job init [options] [<filename>]",
    "Write an example of a job file, example.nomad.hcl without a name. It runs without a registry of images.",
    flags=(
        Flag(
            "list-templates",
            "List the templates of the cluster: variables below nomad/job-templates.",
        ),
        Flag("short", "Without comments and optional parts."),
        text("template", "Write this template of the cluster instead.", "name"),
    ),
    operands=(0, 1),
    examples=("nomadpy job init web.nomad.hcl",),
)
def init(call: Call) -> int:
    """Write a file that does not exist yet."""
    from nomadpy.cli.job.example import LONG, SHORT

    if call.options.on("list-templates"):
        return _list_templates(call)
    content = SHORT if call.options.on("short") else LONG
    if name := call.options.text("template"):
        content = _template(call, name)
    path = call.operand() or "example.nomad.hcl"
    write_new(path, content)
    say(f"Example job file written to {path}\nRun it with: nomadpy job run {path}")
    return 0


def _list_templates(call: Call) -> int:
    rows = call.client.get("/v1/vars", {"prefix": _TEMPLATES}, doing="listing job templates")
    if not rows:
        say(
            "There are no job templates. Make one with: "
            f"nomadpy var put {_TEMPLATES}NAME template=@job.nomad.hcl"
        )
    for row in rows:
        say(row["Path"].removeprefix(_TEMPLATES))
    return 0


def _template(call: Call, name: str) -> str:
    """The job file that a variable has as its item `template`."""
    answer = call.client.raw("GET", f"/v1/var/{quote(_TEMPLATES + name, safe='/')}")
    if answer.status == 404:
        raise CliError(
            f'There is no job template "{name}". List them with: nomadpy job init -list-templates'
        )
    if answer.status != 200:
        raise call.client.failed(answer, "reading the job template")
    items = json.loads(answer.body).get("Items") or {}
    if "template" not in items:
        raise CliError(f'The variable {_TEMPLATES}{name} has no item "template" with a job file')
    return str(items["template"])


@command(
    "fmt [options] [<path>...]",
    "Format HCL files, or those of a folder (the current one without a path); - formats standard input.\n"
    "Exit code 0: done; 1: with -check, a file is not formatted, or an error.",
    flags=(
        Flag("check", "Change nothing; exit with 1 when a file is not formatted."),
        Flag("list", "Name the files that change (the default; -list=false is silent)."),
        Flag("recursive", "Also the folders below."),
        Flag("write", "Change the files (the default; -write=false prints the result)."),
    ),
    operands=(0, None),
    general=False,
    examples=("nomadpy fmt -check -recursive jobs",),
)
def format_files(call: Call) -> int:
    """Format."""
    given = call.options.given
    check = call.options.on("check")
    writes = bool(given.get("write", True)) and not check
    status = 0
    for path in _files(call.operands or ["."], deep=call.options.on("recursive")):
        try:
            text = read_file(path)
            formatted = _formatted(text, path)
        except CliError as error:
            # The other files are formatted all the same.
            warn(str(error))
            status = 1
            continue
        if not check and (path == "-" or not writes):
            say(formatted.removesuffix("\n"))
            continue
        if formatted == text:
            continue
        status = max(status, int(check))
        if given.get("list", True):
            say(path)
        if writes:
            _write(path, formatted)
    return status


def _files(operands: list[str], *, deep: bool) -> list[str]:
    found: list[str] = []
    for name in operands:
        path = Path(name)
        if name == "-" or not path.is_dir():
            found.append(name)
            continue
        inside = path.rglob("*") if deep else path.iterdir()
        found += sorted(str(one) for one in inside if one.suffix in _SUFFIXES and one.is_file())
    return found


def _formatted(text: str, path: str) -> str:
    from nomadpy.hcl.faults import FaultError, NamedText
    from nomadpy.hcl.format import format_text

    try:
        return format_text(text)
    except FaultError as error:
        name = "standard input" if path == "-" else path
        raise CliError(NamedText(name, text).shown(error.fault)) from error


def _write(path: str, text: str) -> None:
    """Write a temporary file, then rename it, so that a full disk leaves the old one."""
    import shutil

    target = Path(path).resolve()
    temporary = target.with_name(f".{target.name}.fmt")
    try:
        temporary.write_text(text, encoding="utf-8")
        shutil.copymode(target, temporary)
        temporary.replace(target)
    except OSError as cause:
        temporary.unlink(missing_ok=True)
        raise CliError(f"{path} cannot be written: {cause.strerror}") from cause
