"""Normalize job file blocks after decoding, before server-side defaults are applied."""

from collections.abc import Callable
from typing import Any

from nomadpy.hcl import expressions as ast
from nomadpy.hcl.diagnostics import Diagnostic, DiagnosticError
from nomadpy.jobspec.hcl.schema import Schema
from nomadpy.runtime.units import SECOND

_Block = dict[str, Any]

CONSTRAINTS = ("version", "semver", "regexp", "set_contains", "distinct_hosts", "distinct_property")
"""Operators with a shorthand attribute, such as `version = ">= 1.2"`."""


def missing_fields(name: str, its: Schema, body: ast.Body, block: ast.Block) -> list[Diagnostic]:
    """Return an error for each missing required argument."""
    required = [field.name for field in its.attributes.values() if field.required]
    # Labeled blocks belong to tasks.
    if name == "ScalingPolicy" and not block.labels:
        required.append("max")
    return [
        Diagnostic(
            block.opened,
            block.opened,
            "Missing required argument",
            f'The argument "{identity}" is required, but no definition was found.',
        )
        for identity in required
        if identity not in body.attributes
    ]


def _constraint(fields: _Block, _block: ast.Block) -> None:
    for name in (*CONSTRAINTS, "set_contains_any", "set_contains_all"):
        value = fields.pop(f"+{name}", None)
        if value is None:
            continue
        if name == "distinct_property":
            fields["LTarget"] = value
            fields["Operand"] = name
        else:
            fields["Operand"], fields["RTarget"] = name, value
    fields["Operand"] = fields["Operand"] or "="


def _network(fields: _Block, _block: ast.Block) -> None:
    ports = fields["DynamicPorts"]
    if ports is None:
        return
    fields["ReservedPorts"] = [port for port in ports if port["Value"]] or None
    fields["DynamicPorts"] = [port for port in ports if not port["Value"]] or None


def _template(fields: _Block, _block: ast.Block) -> None:
    _fill(fields, ChangeMode="restart", Perms="0644", Splay=5 * SECOND, ErrMissingKey=False)


def _change_script(fields: _Block, _block: ast.Block) -> None:
    _fill(fields, Command="", Args=[], Timeout=5 * SECOND, FailOnError=False)


def _vault(fields: _Block, _block: ast.Block) -> None:
    _fill(fields, Env=True, DisableFile=False, ChangeMode="restart")


def _periodic(fields: _Block, _block: ast.Block) -> None:
    if fields["Spec"] is not None or fields["Specs"] is not None:
        fields["SpecType"] = "cron"


def _scaling(fields: _Block, block: ast.Block) -> None:
    if not block.labels:
        fields["Type"] = fields["Type"] or "horizontal"
        return
    label = block.labels[0]
    if label.text not in ("cpu", "mem"):
        raise DiagnosticError.at(
            label,
            "Invalid scaling policy name",
            'Scaling policies of tasks must be named "cpu" or "mem".',
        )
    fields["Type"] = f"vertical_{label.text}"


def _task(fields: _Block, _block: ast.Block) -> None:
    identities = fields["Identities"]
    if identities is None:
        return
    default_identities = [
        identity for identity in identities if identity["Name"] in ("", "default")
    ]
    fields["Identity"] = default_identities[0] if default_identities else None
    fields["Identities"] = [
        identity for identity in identities if identity not in default_identities
    ] or None


def _fill(fields: _Block, **defaults: Any) -> None:
    for name, value in defaults.items():
        if fields[name] is None:
            fields[name] = value


NORMALIZE: dict[str, Callable[[_Block, ast.Block], None]] = {
    "Constraint": _constraint,
    "Affinity": _constraint,
    "NetworkResource": _network,
    "Template": _template,
    "ChangeScript": _change_script,
    "Vault": _vault,
    "PeriodicConfig": _periodic,
    "ScalingPolicy": _scaling,
    "Task": _task,
}
