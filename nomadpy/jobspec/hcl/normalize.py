"""Normalize job file blocks after decoding, before server-side defaults are applied."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from nomadpy.hcl import expressions as ast
from nomadpy.hcl.diagnostics import Diagnostic, DiagnosticError
from nomadpy.jobspec.hcl.schema import Schema
from nomadpy.runtime.units import SECOND

_Block = dict[str, Any]

CONSTRAINTS = ("version", "semver", "regexp", "set_contains", "distinct_hosts", "distinct_property")
"""Operators that may be written as an attribute of their own: `version = ">= 1.2"`."""


def missing_fields(name: str, its: Schema, body: ast.Body, block: ast.Block) -> list[Diagnostic]:
    """The required arguments that a block does not have."""
    wanted = [field.name for field in its.attributes.values() if field.required]
    # The labeled ones are those of tasks.
    if name == "ScalingPolicy" and not block.labels:
        wanted.append("max")
    return [
        Diagnostic(
            block.opened,
            block.opened,
            "Missing required argument",
            f'The argument "{one}" is required, but no definition was found.',
        )
        for one in wanted
        if one not in body.attributes
    ]


def _constraint(found: _Block, _block: ast.Block) -> None:
    for name in (*CONSTRAINTS, "set_contains_any", "set_contains_all"):
        value = found.pop(f"+{name}", None)
        if value is None:
            continue
        if name == "distinct_property":
            found["LTarget"] = value
            found["Operand"] = name
        else:
            found["Operand"], found["RTarget"] = name, value
    found["Operand"] = found["Operand"] or "="


def _network(found: _Block, _block: ast.Block) -> None:
    ports = found["DynamicPorts"]
    if ports is None:
        return
    found["ReservedPorts"] = [port for port in ports if port["Value"]] or None
    found["DynamicPorts"] = [port for port in ports if not port["Value"]] or None


def _template(found: _Block, _block: ast.Block) -> None:
    _fill(found, ChangeMode="restart", Perms="0644", Splay=5 * SECOND, ErrMissingKey=False)


def _change_script(found: _Block, _block: ast.Block) -> None:
    _fill(found, Command="", Args=[], Timeout=5 * SECOND, FailOnError=False)


def _vault(found: _Block, _block: ast.Block) -> None:
    _fill(found, Env=True, DisableFile=False, ChangeMode="restart")


def _periodic(found: _Block, _block: ast.Block) -> None:
    if found["Spec"] is not None or found["Specs"] is not None:
        found["SpecType"] = "cron"


def _scaling(found: _Block, block: ast.Block) -> None:
    if not block.labels:
        found["Type"] = found["Type"] or "horizontal"
        return
    label = block.labels[0]
    if label.text not in ("cpu", "mem"):
        raise DiagnosticError(
            label.start,
            label.end,
            "Invalid scaling policy name",
            'Scaling policies of tasks must be named "cpu" or "mem".',
        )
    found["Type"] = f"vertical_{label.text}"


def _task(found: _Block, _block: ast.Block) -> None:
    identities = found["Identities"]
    if identities is None:
        return
    own = [one for one in identities if one["Name"] in ("", "default")]
    found["Identity"] = own[0] if own else None
    found["Identities"] = [one for one in identities if one not in own] or None


def _fill(found: _Block, **defaults: Any) -> None:
    for name, value in defaults.items():
        if found[name] is None:
            found[name] = value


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
