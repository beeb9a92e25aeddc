"""The `config validate` command, which detects each file's type and validates it locally.

Agent configuration files are validated together, the way the agent loads them. Other files are validated individually.
"""

import os
import re
from collections.abc import Callable, Iterable
from typing import NamedTuple

from nomadpy.api_client.errors import CliError
from nomadpy.cli.core.command import Call, command
from nomadpy.cli.core.output import say, warn
from nomadpy.local.text_input import read_file


class Kind(NamedTuple):
    """A file type. `marks` are top-level names unique to it, and `check` raises CliError for an invalid file."""

    name: str
    marks: frozenset[str]
    check: Callable[[str], object]


@command(
    "config validate <path>...",
    "Validate files without contacting an agent. Supports agent configuration files and directories, job "
    "files, ACL policies, and namespace, node pool, quota, variable, and volume specifications.",
    operands=(1, None),
    general=False,
    examples=("nomadpy config validate server.hcl",),
)
def validate(call: Call) -> int:
    """Validate every file and report all errors."""
    kinds = {path: _kind_of(path) for path in call.operands}
    status = 0
    for path, kind in kinds.items():
        if kind is None:
            continue
        try:
            kind.check(path)
            say(f"{path} is a valid {kind.name}")
        except CliError as error:
            warn(f"{path} is not a valid {kind.name}:\n{error}")
            status = 1
    if settings := [path for path, kind in kinds.items() if kind is None]:
        from nomadpy.cli.commands.agent import validate_paths

        status = max(status, validate_paths(settings))
    return status


def _job(path: str) -> None:
    from nomadpy.api_client.views import view
    from nomadpy.cli.files import job_file
    from nomadpy.doctor.job_exceptions import needed_exceptions
    from nomadpy.models.jobs.job import Job

    for needed in needed_exceptions(view(Job, job_file.read(path).job)):
        warn(f"{path} needs an exception from a safeguard: {needed}")


def _policy(path: str) -> None:
    from nomadpy.acl.policy import check_rules
    from nomadpy.runtime.errors import NomadError

    try:
        check_rules(read_file(path), name=path)
    except NomadError as error:
        raise CliError(error.message) from error


def _namespace(path: str) -> object:
    from nomadpy.local.specs import schemas, spec_file

    return spec_file.read_spec(path, schemas.NAMESPACE)


def _node_pool(path: str) -> object:
    from nomadpy.local.specs import schemas, spec_file

    return spec_file.read_spec(path, schemas.NODE_POOL_FILE)


def _quota(path: str) -> object:
    from nomadpy.local.specs import schemas, spec_file

    return spec_file.read_spec(path, schemas.QUOTA)


def _variable(path: str) -> object:
    from nomadpy.cli.files.variable_spec import form_of, read_spec

    return read_spec(read_file(path), form_of(path, "hcl"), name=path)


def _volume(path: str) -> object:
    from nomadpy.cli.files.volume_spec import read_spec

    return read_spec(read_file(path), name=path)


POLICY = Kind(
    "policy", frozenset({"namespace", "node", "agent", "operator", "host_volume"}), _policy
)
KINDS = (
    Kind("job", frozenset({"job", "Job", "TaskGroups"}), _job),
    Kind("quota", frozenset({"limit", "Limits"}), _quota),
    Kind("variable", frozenset({"items", "Items"}), _variable),
    Kind(
        "volume",
        frozenset({"capability", "RequestedCapabilities", "capacity_min", "external_id"}),
        _volume,
    ),
    POLICY,
    Kind("node pool", frozenset({"node_pool", "SchedulerConfiguration"}), _node_pool),
    Kind(
        "namespace",
        frozenset({"capabilities", "node_pool_config", "description", "Description"}),
        _namespace,
    ),
)
"""The first type with a matching mark wins. A file with no match is agent configuration."""


def kind_of(names: Iterable[str], *, labelled_rules: bool = False) -> Kind | None:
    """Detect a file's type from its top-level names. `labelled_rules` is whether it contains `policy =`."""
    known = set(names)
    if labelled_rules and known <= {*POLICY.marks, "node_pool", "quota", "plugin"}:
        return POLICY
    return next((kind for kind in KINDS if kind.marks & known), None)


def _top_level_names(text: str) -> list[str]:
    """Return the top-level block and attribute names, or the unindented names if the file does not parse."""
    from nomadpy.hcl import scanner
    from nomadpy.hcl.diagnostics import DiagnosticError

    try:
        tokens = scanner.scan(text, lenient=True)
    except DiagnosticError:
        tokens = []
    names, depth, before = [], 0, scanner.NEWLINE
    for token in tokens:
        if token.kind == scanner.NAME and depth == 0 and before == scanner.NEWLINE:
            names.append(text[token.start : token.end])
        depth += (token.kind == "{") - (token.kind == "}")
        before = token.kind
    if names and depth == 0:
        return names
    return re.findall(r'^([A-Za-z_]+)\b *["={:]', text, re.MULTILINE)


def _kind_of(path: str) -> Kind | None:
    if os.path.isdir(path):
        return None
    text = read_file(path)
    if not (path.lower().endswith(".json") or text.lstrip().startswith("{")):
        rules = re.search(r"^\s+(policy|capabilities)\s*=", text, re.MULTILINE)
        return kind_of(_top_level_names(text), labelled_rules=rules is not None)
    from nomadpy.hcl.config_parser import read_json
    from nomadpy.hcl.diagnostics import HclError

    try:
        return kind_of(entry.name for entry in read_json(text, name=path).body.entries)
    except HclError:
        return None
