"""Errors in block names and labels, worded to match Nomad's."""

from typing import Any

from nomadpy.hcl import expressions as ast
from nomadpy.hcl.diagnostics import Diagnostic, DiagnosticError
from nomadpy.hcl.suggest import did_you_mean


def label_errors(block: ast.Block, label: str) -> list[Diagnostic]:
    """Check that a block has one label, or none if `label` is ""."""
    expected = 1 if label else 0
    if len(block.labels) < expected:
        return [
            Diagnostic(
                block.opened,
                block.opened + 1,
                f"Missing {label} for {block.type}",
                f"All {block.type} blocks must have 1 labels ({label}).",
            )
        ]
    if len(block.labels) > expected:
        extra = block.labels[expected]
        detail = f"Only 1 labels ({label}) are expected" if label else "No labels are expected"
        return [
            Diagnostic(
                extra.start,
                extra.end,
                f"Extraneous label for {block.type}",
                f"{detail} for {block.type} blocks.",
            )
        ]
    return []


def unsupported_argument(attribute: ast.Attribute, known: Any, blocks: Any = ()) -> DiagnosticError:
    """Return the error for an unsupported attribute."""
    hint = did_you_mean(attribute.name, known)
    if attribute.name in blocks:
        hint = f'Did you mean to define a block of type "{attribute.name}"?'
    detail = f'An argument named "{attribute.name}" is not expected here.'
    return DiagnosticError.at(attribute, "Unsupported argument", f"{detail} {hint}".strip())


def unsupported_block(block: ast.Block, known: Any, attributes: Any) -> DiagnosticError:
    """Return the error for an unsupported block."""
    hint = did_you_mean(block.type, known)
    if block.type in attributes:
        hint = f'Did you mean to define argument "{block.type}"? If so, use the equals sign to assign it a value.'
    detail = f'Blocks of type "{block.type}" are not expected here.'
    return DiagnosticError(
        block.start,
        block.start + len(block.type),
        "Unsupported block type",
        f"{detail} {hint}".strip(),
    )
