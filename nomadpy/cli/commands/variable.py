"""The `var` commands that read, write, list, and purge variables."""

import sys
from pathlib import Path
from typing import Any, BinaryIO, NoReturn
from urllib.parse import quote
lazy import json

from nomadpy.api_client.client import Client, Response
from nomadpy.api_client.errors import ApiError, CliError, UsageError
from nomadpy.api_client.settings import format_command
from nomadpy.cli.core.command import Call, by_template, command
from nomadpy.cli.core.flags import Flag, number, text
from nomadpy.cli.core.id_lookup import say_no_variables
from nomadpy.cli.core.open_ui import UI, open_page
from nomadpy.cli.core.output import say, stamp, table, warn
from nomadpy.cli.files.variable_spec import EXAMPLE, as_hcl, as_json, as_table, form_of, read_spec
from nomadpy.hcl.text_files import read_text
from nomadpy.local.text_input import read_file, write_new
from nomadpy.runtime.printable import one_line, printable

_MAX_ITEM_READ_BYTES = 1 << 20
"""Far more than a variable can hold. The servers check the exact limit."""

_CHECK_INDEX = number(
    "check-index",
    "Proceed only if the variable's modify index matches this value. "
    "Use 0 to require that the variable does not exist.",
    "index",
)


_TEMPLATE = text("template", "The Go template to use with -out=go-template.", "template")


def out_flag(*forms: str) -> Flag:
    """Define the -out flag with the formats that a command supports."""
    return text("out", f"The output format: {', '.join(forms)}.", "format")


@command(
    "var init [options] [<filename>]",
    "Create an example variable specification. The file name defaults to spec.nv.hcl or spec.nv.json.",
    flags=(out_flag("hcl", "json"), Flag("quiet", "Suppress the success message.")),
    operands=(0, 1),
    general=False,
)
def init(call: Call) -> int:
    """Create an example variable specification."""
    form = _form(call, ("hcl", "json"), "hcl")
    path = call.operand() or f"spec.nv.{form}"
    content = as_hcl(EXAMPLE) if form == "hcl" else as_json(EXAMPLE)
    write_new(path, content + "\n")
    if not call.options.on("quiet"):
        say(f"Example variable specification written to {path}")
    return 0


@command(
    "var get [options] <path>",
    "Show a variable.",
    flags=(
        text("item", "Print only this item's value, with no trailing newline.", "key"),
        out_flag("table", "json", "hcl", "none", "go-template"),
        _TEMPLATE,
        UI,
    ),
    operands=(1, 1),
    examples=("nomadpy var get nomad/jobs/web", "nomadpy var get -item password nomad/jobs/web"),
)
def get(call: Call) -> int:
    """Show a variable."""
    form = _form(call, ("table", "json", "hcl", "none", "go-template"), _default_format("table"))
    try:
        variable = call.client.get(path_of(call.operand()), doing="retrieving variable")
    except ApiError as error:
        if error.code == 404 and error.body.strip() and error.has_code("not-found"):
            hint = format_command(call.client.settings, "var list")
            raise CliError(
                f'Variable "{call.operand()}" not found. To list variables, run: {hint}'
            ) from error
        raise
    open_page(call, _page(variable))
    if "item" in call.options.given:
        key = call.options.text("item")
        items = variable.get("Items") or {}
        if key not in items:
            raise CliError(f'Variable "{call.operand()}" does not contain item "{key}"')
        # Pipes get the raw value. On a terminal, escape control sequences.
        sys.stdout.write(printable(items[key]) if sys.stdout.isatty() else items[key])
        sys.stdout.flush()
        return 0
    show(call, variable, form)
    return 0


@command(
    "var put [options] <path|@file|-> [@file|-] [<key>=<value>...]",
    "Create a variable, or replace all of its items. To change only some, use `nomadpy var set`.\n\n"
    "Pass items as key=value, or in a specification from a file (@file) or stdin (-, with -in). "
    "To read a value from a file, use key=@file, and to read it from stdin, use key=-. "
    "Escape a leading @ or - in a value as \\@ or \\-.\n\n"
    "To overwrite an existing variable, use -force or provide its current modify index, either with "
    "-check-index or as ModifyIndex in the specification.",
    flags=(
        _CHECK_INDEX,
        Flag("force", "Overwrite the variable regardless of its modify index."),
        text(
            "in",
            "The specification format, if the file name does not indicate it: json (the default) or hcl.",
            "format",
        ),
        out_flag("none", "json", "hcl", "table", "go-template"),
        _TEMPLATE,
        UI,
        Flag("verbose", "Print progress messages to stderr."),
    ),
    operands=(1, None),
    examples=("nomadpy var put nomad/jobs/web user=app password=example",),
)
def put(call: Call) -> int:
    """Write a variable, using check-and-set unless forced."""
    options = call.options
    form = _form(call, ("none", "json", "hcl", "table", "go-template"), _default_format("none"))
    if options.on("force") and "check-index" in options.given:
        raise UsageError("-force and -check-index are mutually exclusive")
    variable = described(call, call.operands)
    if not variable.get("Path"):
        raise UsageError("Specify a path, either as the first argument or in the specification")
    query: dict[str, Any] = {}
    if not options.on("force"):
        check_index = options.number("check-index")
        query["cas"] = variable.get("ModifyIndex", 0) if check_index is None else check_index
    if options.on("verbose"):
        warn(f'Writing to path "{variable["Path"]}"')
    path = path_of(variable["Path"])
    before = _item_names(call, variable) if query.get("cas") != 0 else set()
    response = _send(call, "PUT", path, variable, query)
    if response.status == 409:
        _explain_conflict(response, query.get("cas"), force=True)
    written = decoded(call.client, response, "storing variable")
    open_page(call, _page(written))
    new = written["CreateIndex"] == written["ModifyIndex"]
    if not new and before is None:
        warn("Replaced all of the variable's items. This token cannot read which it had before.")
    elif dropped := sorted((before or set()) - set(variable.get("Items") or ())):
        warn(one_line(f"Deleted the variable's other items: {', '.join(dropped)}"))
    message = f'{"Created" if new else "Updated"} variable "{written["Path"]}" with modify index {written["ModifyIndex"]}'
    if form == "none":
        say(message)
    else:
        if options.on("verbose"):
            warn(message)
        show(call, written, form)
    return 0


@command(
    "var list [options] [<prefix>]",
    "List variables, optionally limited to a path prefix.",
    flags=(
        text("filter", "Filter the results with an expression.", "expression"),
        number("per-page", "The number of results per page."),
        text("page-token", "The pagination token to start from.", "token"),
        out_flag("table", "terse", "json", "go-template"),
        _TEMPLATE,
        UI,
    ),
    operands=(0, 1),
    examples=("nomadpy var list nomad/jobs",),
)
def list_(call: Call) -> int:
    """List variables."""
    options = call.options
    form = _form(call, ("table", "terse", "json", "go-template"), _default_format("table"))
    query = {
        "prefix": call.operand() or None,
        "filter": options.text("filter") or None,
        "per_page": options.number("per-page"),
        "next_token": options.text("page-token") or None,
    }
    response = call.client.raw("GET", "/v1/vars", query=query)
    rows = decoded(call.client, response, "listing variables")
    open_page(call, "variables")
    token = response.headers.get("x-nomad-nexttoken", "")
    if form == "go-template":
        say(by_template(options.text("template"), rows, "-template"))
    elif form == "json":
        say(as_json(rows))
    elif form == "terse":
        for row in rows:
            say(row["Path"])
    elif not rows:
        say_no_variables(call.client, call.operand(), "No variables found")
    else:
        cells = [[r["Namespace"], r["Path"], stamp(r["ModifyTime"])] for r in rows]
        say(table("Namespace|Path|Last Updated", cells))
    if token:
        flags = [
            f"-{flag}={options.text(flag)}" for flag in ("filter", "out") if options.text(flag)
        ]
        if size := options.number("per-page"):
            flags.append(f"-per-page={size}")
        words = [*flags, "-page-token", token, *call.operands]
        next_page = format_command(call.client.settings, "var list", words)
        warn(f"More results are available. To see the next page, run:\n\n{next_page}")
    return 0


@command(
    "var purge [options] <path>",
    "Permanently delete a variable.",
    flags=(_CHECK_INDEX,),
    operands=(1, 1),
    examples=("nomadpy var purge nomad/jobs/web",),
)
def purge(call: Call) -> int:
    """Permanently delete a variable."""
    check_index = call.options.number("check-index")
    response = call.client.raw("DELETE", path_of(call.operand()), query={"cas": check_index})
    if response.status == 409:
        _explain_conflict(response, check_index, force=False)
    decoded(call.client, response, "purging variable")
    say(f'Successfully purged variable "{call.operand()}"!')
    return 0


# -- shared ---------------------------------------------------------------------------------------------


def path_of(path: str) -> str:
    """Return a variable's API path, escaping everything except slashes."""
    return f"/v1/var/{quote(path, safe='/~')}"


def described(call: Call, words: list[str]) -> dict[str, Any]:
    """Build a variable from the command line: a path or specification, an optional specification, and items."""
    stdin = _Stdin()
    first, *rest = words
    variable: dict[str, Any] = {}
    if first == "-" or first.startswith("@"):
        variable = _spec(call, first, stdin)
    else:
        if rest and (rest[0] == "-" or (rest[0].startswith("@") and "=" not in rest[0])):
            variable = _spec(call, rest.pop(0), stdin)
        # The path on the command line wins, so a modify index from a different path does not apply.
        if variable.get("Path") not in (None, first):
            variable.pop("ModifyIndex", None)
        variable["Path"] = first
    items = dict(variable.get("Items") or {})
    for word in rest:
        key, equals, value = word.partition("=")
        if not equals or not key:
            raise UsageError(f'Expected key=value, got "{word}"')
        items[key] = _value(value, stdin)
    if items or "Items" in variable:
        variable["Items"] = items
    if variable.get("Namespace") and call.client.settings.namespace:
        # As with every command, the flag or the environment takes precedence.
        del variable["Namespace"]
    return variable


def decoded(client: Client, answer: Response, doing: str) -> Any:
    """Return a response's JSON body, or None if it is empty. Raises ApiError for any status other than 2xx."""
    if not 200 <= answer.status < 300:
        raise client.failed(answer, doing)
    return json.loads(answer.body) if answer.body else None


def _item_names(call: Call, variable: dict[str, Any]) -> set[str] | None:
    """Return the keys of a stored variable, or None if it cannot be read."""
    query = {"namespace": variable["Namespace"]} if variable.get("Namespace") else {}
    response = call.client.raw("GET", path_of(variable["Path"]), query=query)
    if response.status != 200:
        return None
    return set(decoded(call.client, response, "reading variable").get("Items") or ())


def _page(variable: dict[str, Any]) -> str:
    return f"variables/var/{quote(variable['Path'])}@{quote(variable['Namespace'])}"


def show(call: Call, variable: dict[str, Any], form: str) -> None:
    """Print a variable."""
    if form == "go-template":
        say(by_template(call.options.text("template"), variable, "-template"))
    elif form == "json":
        say(as_json(variable))
    elif form == "hcl":
        say(as_hcl(variable))
    elif form == "table":
        say(as_table(variable))


class _Stdin:
    """Stdin, which can be read only once."""

    def __init__(self) -> None:
        self._consumed = False

    def read(self, *, is_item: bool = False) -> str:
        if self._consumed:
            raise UsageError("stdin (-) can be used only once")
        self._consumed = True
        stream = sys.stdin.buffer
        data = _read_item(stream, "standard input") if is_item else stream.read()
        return data.decode("utf-8", "surrogateescape")

    def specification(self) -> str:
        """Read a specification, detecting its encoding."""
        try:
            return read_text(self.read().encode("utf-8", "surrogateescape"))
        except ValueError as problem:
            raise CliError(f"standard input {problem}") from problem


def _spec(call: Call, word: str, stdin: _Stdin) -> dict[str, Any]:
    default = call.options.text("in") or "json"
    if default not in ("json", "hcl"):
        raise UsageError(f'-in must be json or hcl, not "{default}"')
    if word == "-":
        return read_spec(stdin.specification(), default, name="standard input")
    path = word.removeprefix("@")
    return read_spec(read_file(path), form_of(path, default), name=path)


def _value(value: str, stdin: _Stdin) -> str:
    if value == "-":
        return stdin.read(is_item=True)
    if value.startswith("@"):
        return _file(value.removeprefix("@"))
    return value[1:] if value.startswith(("\\@", "\\-")) else value


def _read_item(stream: BinaryIO, name: str) -> bytes:
    data = stream.read(_MAX_ITEM_READ_BYTES + 1)
    if len(data) > _MAX_ITEM_READ_BYTES:
        raise CliError(f"{name} is too large: variables are limited to 64KiB in total size.")
    return data


def _file(path: str) -> str:
    """Read a file as an item value, preserving every character, including line endings."""
    try:
        with Path(path).open("rb") as file:
            return _read_item(file, path).decode("utf-8")
    except OSError as cause:
        raise CliError(f"Cannot read {path}: {cause.strerror}") from cause
    except UnicodeDecodeError as cause:
        raise CliError(f"{path} is not valid UTF-8. Encode it with base64 first.") from cause


def _send(
    call: Call, method: str, path: str, variable: dict[str, Any], query: dict[str, Any]
) -> Response:
    try:
        data = json.dumps(variable).encode()
        data.decode("ascii")
    except UnicodeError as cause:
        raise CliError("A value is not valid UTF-8. Encode it with base64 first.") from cause
    return call.client.raw(method, path, data=data, query=query)


def _explain_conflict(response: Response, check: int | None, *, force: bool) -> NoReturn:
    other = json.loads(response.body)
    current_index = other["ModifyIndex"]
    if check is None or (not current_index and not check):
        raise CliError(f'Variable "{other["Path"]}" is locked. Only the lock holder can modify it.')
    if not current_index:
        # A lock hides the current contents.
        raise CliError(
            f"Check index {check} does not match: the variable does not exist or is locked"
        )
    advice = f"To proceed anyway, add -check-index={current_index}."
    if force:
        advice = (
            "To change some items and keep the others, use `var set` instead of `var put`.\n"
            f"To replace all of its items, add -check-index={current_index} or -force."
        )
    problem = "already exists" if check == 0 else f"does not match check index {check}"
    raise CliError(
        f'Variable "{other["Path"]}" {problem} '
        f"(modify index {current_index}, last updated {stamp(other['ModifyTime'])}).\n{advice}"
    )


def _form(call: Call, forms: tuple[str, ...], default: str) -> str:
    form = call.options.text("out") or default
    template = "template" in call.options.given
    if template and not call.options.text("out"):
        return "go-template"
    if form not in forms:
        raise UsageError(f'-out must be one of {", ".join(forms)}, not "{form}"')
    if template != (form == "go-template"):
        raise UsageError("-out=go-template and -template must be used together")
    return form


def _default_format(is_tty: str) -> str:
    """Return the default format: human-readable on a terminal, and JSON otherwise."""
    return is_tty if sys.stdout.isatty() else "json"
