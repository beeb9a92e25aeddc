"""Decode a job file's blocks into the API's JSON according to their schemas, collecting every error."""

from collections.abc import Callable, Iterator
from typing import Any

from nomadpy.hcl import expressions as ast
from nomadpy.hcl.body_parser import json_blocks
from nomadpy.hcl.diagnostics import Diagnostic, DiagnosticError
from nomadpy.hcl.elements import pairs
from nomadpy.hcl.evaluate import Evaluator
from nomadpy.hcl.values import (
    STRING,
    ConversionError,
    Type,
    convert,
    kind_of,
)
from nomadpy.jobspec.hcl.attribute_values import (
    duration,
    free_value,
    map_attribute,
    reject_unit,
    scalar,
    text_map,
    unsuitable,
)
from nomadpy.jobspec.hcl.block_errors import label_errors, unsupported_argument, unsupported_block
from nomadpy.jobspec.hcl.normalize import NORMALIZE, missing_fields
from nomadpy.jobspec.hcl.schema import Field, Schema, schema

MAX_BLOCKS = 10_000
"""The maximum number of blocks that one `dynamic` block can generate."""

_BLOCK_OR_ATTRIBUTE = {("Job", "meta"), ("TaskGroup", "meta"), ("Task", "meta"), ("Task", "env")}
"""Maps that may be written as a block or as an attribute."""


class BlockReader:
    """Decodes the blocks in one file. If `is_json` is set, blocks are written as attributes."""

    def __init__(self, *, is_json: bool = False) -> None:
        self.problems: list[Diagnostic] = []
        self._is_json = is_json

    def guarded(self, otherwise: Any, read: Callable[..., Any], *arguments: Any) -> Any:
        """Return `read(*arguments)`. If it fails, record the error and return `otherwise`."""
        try:
            return read(*arguments)
        except DiagnosticError as error:
            self.problems.append(error.problem)
            if error.problem.summary == "Too much work":
                raise
            return otherwise

    def struct(self, name: str, block: ast.Block, evaluator: Evaluator) -> dict[str, Any]:
        """Decode a block using the named schema."""
        block_schema = schema(name)
        body = self._by_schema(block.body, block_schema)
        blocks = list(self.expanded(body, evaluator))
        self._check(name, block_schema, body, blocks)
        fields = dict(block_schema.empty)
        if block_schema.label and block.labels:
            fields[block_schema.label.wire] = block.labels[0].text
        for attribute in body.attributes.values():
            if attribute.name in block_schema.attributes:
                field = block_schema.attributes[attribute.name]
                value = self.guarded(None, self.attribute, field, attribute, evaluator)
                if value is not None:
                    fields[field.wire] = value
            elif (name, attribute.name) in _BLOCK_OR_ATTRIBUTE:
                wire = block_schema.blocks[attribute.name].wire
                fields[wire] = self.guarded(None, map_attribute, attribute, evaluator)
        self._blocks(block_schema, blocks, fields)
        self.problems += missing_fields(name, block_schema, body, block)
        normalize = NORMALIZE.get(name)
        if normalize is not None:
            self.guarded(None, normalize, fields, block)
        return fields

    # -- blocks

    def expanded(
        self, body: ast.Body, evaluator: Evaluator
    ) -> Iterator[tuple[ast.Block, Evaluator]]:
        """Return a body's blocks, with `dynamic` blocks expanded."""
        for block in body.blocks:
            evaluator.budget.spend(1, ast.Node(block.start, block.end))
            if block.type == "dynamic" and len(block.labels) == 1:
                yield from self.guarded((), self._dynamic, block, evaluator)
            else:
                yield block, evaluator

    def _dynamic(self, block: ast.Block, evaluator: Evaluator) -> list[tuple[ast.Block, Evaluator]]:
        kind, body = block.labels[0].text, self._dynamic_body(block.body)
        attributes = body.attributes
        contents = [inner for inner in body.blocks if inner.type == "content"]
        if "for_each" not in attributes or not contents:
            missing = '"for_each"' if "for_each" not in attributes else 'block "content"'
            raise DiagnosticError(
                block.opened,
                block.opened,
                "Missing required argument",
                f"A dynamic block needs {missing}.",
            )
        for attribute in attributes.values():
            if attribute.name not in ("for_each", "iterator", "labels"):
                raise unsupported_argument(attribute, ("for_each", "iterator", "labels"))
        for_each = attributes["for_each"].value
        collection = evaluator.value(for_each)
        if not isinstance(collection, (tuple, dict)) or len(collection) > MAX_BLOCKS:
            raise DiagnosticError.at(
                for_each,
                "Invalid dynamic for_each value",
                f"Cannot use a {kind_of(collection)} value in for_each. "
                f"An iterable collection of at most {MAX_BLOCKS} elements is required.",
            )
        name = kind
        if "iterator" in attributes:
            iterator = attributes["iterator"].value
            if not isinstance(iterator, ast.Traversal) or iterator.steps:
                raise DiagnosticError.at(
                    iterator,
                    "Invalid iterator",
                    "The iterator must be a single name.",
                )
            name = iterator.root
        generated: list[tuple[ast.Block, Evaluator]] = []
        for key, value in pairs(collection):
            inner = evaluator.scoped({name: {"key": key, "value": value}})
            inner.budget.spend(1, for_each)
            labels = self._dynamic_labels(attributes.get("labels"), inner)
            expanded = ast.Block(
                kind, block.start, block.end, labels, block.opened, contents[0].body
            )
            generated.append((expanded, inner))
        return generated

    def _dynamic_body(self, body: ast.Body) -> ast.Body:
        if not self._is_json or "content" not in body.attributes:
            return body
        attributes = {
            name: attribute for name, attribute in body.attributes.items() if name != "content"
        }
        return ast.Body(attributes, json_blocks(body.attributes["content"], 0), body.closed)

    def _dynamic_labels(
        self, labels: ast.Attribute | None, evaluator: Evaluator
    ) -> list[ast.Label]:
        if labels is None:
            return []
        node = labels.value
        try:
            texts = convert(evaluator.value(node), Type("list", STRING))
        except ConversionError:
            texts = None
        if texts is None or None in texts:
            raise DiagnosticError.at(
                node,
                "Invalid dynamic block label",
                "The labels must be a list of strings.",
            )
        return [ast.Label(text, node.start, node.end) for text in texts]

    def _by_schema(self, body: ast.Body, block_schema: Schema) -> ast.Body:
        """Convert the attributes of a JSON-syntax body to blocks where the schema requires it."""
        if not self._is_json:
            return body
        result = ast.Body(closed=body.closed)
        for attribute in body.attributes.values():
            field = block_schema.blocks.get(attribute.name)
            if field is None and attribute.name != "dynamic":
                result.attributes[attribute.name] = attribute
                continue
            labels = 1 if field is None or label_of(field) else 0
            result.blocks += self.guarded([], json_blocks, attribute, labels)
        return result

    def _check(
        self,
        name: str,
        block_schema: Schema,
        body: ast.Body,
        blocks: list[tuple[ast.Block, Evaluator]],
    ) -> None:
        """Report unknown names, and missing or extra labels."""
        for attribute in body.attributes.values():
            if (
                attribute.name in block_schema.attributes
                or (name, attribute.name) in _BLOCK_OR_ATTRIBUTE
            ):
                continue
            self.problems.append(
                unsupported_argument(
                    attribute, block_schema.attributes, block_schema.blocks
                ).problem
            )
        for block, _ in blocks:
            field = block_schema.blocks.get(block.type)
            if field is None:
                self.problems.append(
                    unsupported_block(block, block_schema.blocks, block_schema.attributes).problem
                )
            elif field.is_block:
                self.problems += label_errors(block, label_of(field))
            elif (name, block.type) in _BLOCK_OR_ATTRIBUTE and block.type in body.attributes:
                detail = f"{block.type} is also set as an argument. Keep only one of them."
                self.problems.append(
                    Diagnostic(block.start, block.end, f"Duplicate {block.type} block", detail)
                )

    def _blocks(
        self,
        block_schema: Schema,
        blocks: list[tuple[ast.Block, Evaluator]],
        decoded: dict[str, Any],
    ) -> None:
        seen: dict[str, ast.Block] = {}
        for block, evaluator in blocks:
            field = block_schema.blocks.get(block.type)
            if field is None or (field.is_block and label_errors(block, label_of(field))):
                continue
            first = seen.setdefault(block.type, block)
            if first is not block and field.shape not in ("list", "by_label"):
                self.problems.append(
                    Diagnostic(
                        block.start,
                        block.end,
                        f"Duplicate {block.type} block",
                        f"Only one {block.type} block is allowed. Another was defined before it.",
                    )
                )
                continue
            if field.shape == "map":
                value: Any = self._map_block(field, block, evaluator)
            else:
                value = self.struct(field.type, block, evaluator)
            if field.shape == "list":
                decoded[field.wire] = [*(decoded.get(field.wire) or []), value]
            elif field.shape == "by_label":
                decoded[field.wire] = {
                    **(decoded.get(field.wire) or {}),
                    block.labels[0].text: value,
                }
            else:
                decoded[field.wire] = value

    # -- values

    def attribute(self, field: Field, attribute: ast.Attribute, evaluator: Evaluator) -> Any:
        """Decode an attribute to its JSON value, or None for null."""
        node = attribute.value
        value = evaluator.value(node)
        if field.type == "duration":
            return duration(value, node)
        if value is None:
            return None
        if field.shape == "list":
            if not isinstance(value, tuple):
                raise unsuitable(node, f"list of {field.type} required, but have {kind_of(value)}")
            return [scalar(field.type, item, node) for item in value]
        if field.shape == "map":
            return text_map(value, node)
        if isinstance(value, str) and "int" in field.type:
            reject_unit(field.name, value, node)
        return scalar(field.type, value, node)

    def _map_block(self, field: Field, block: ast.Block, evaluator: Evaluator) -> dict[str, Any]:
        """Decode a block with arbitrary keys."""
        if field.type == "any":
            return self.free(block.body, evaluator)
        entries: dict[str, Any] = {}
        for inner in block.body.blocks:
            self.problems.append(unsupported_block(inner, (), ()).problem)
        for attribute in block.body.attributes.values():
            value = self.guarded(None, evaluator.value, attribute.value)
            node = attribute.value
            if field.type == "list string":
                if value is not None and not isinstance(value, tuple):
                    detail = f"list of string required, but have {kind_of(value)}"
                    self.problems.append(unsuitable(node, detail).problem)
                    continue
                entries[attribute.name] = [scalar("string", item, node) for item in value or ()]
            else:
                entries[attribute.name] = self.guarded(None, scalar, "string", value, node)
        return entries

    def free(self, body: ast.Body, evaluator: Evaluator) -> dict[str, Any]:
        """Decode a body without a schema. Nested blocks and maps become lists of maps."""
        fields: dict[str, Any] = {}
        for attribute in body.attributes.values():
            value = self.guarded(None, free_value, attribute.value, evaluator)
            fields[attribute.name] = [value] if isinstance(value, dict) else value
        for block, inner in self.expanded(body, evaluator):
            value = self.free(block.body, inner)
            for label in reversed(block.labels):
                value = {label.text: [value]}
            before = fields.setdefault(block.type, [])
            if isinstance(before, list):
                before.append(value)
        return fields


def label_of(field: Field) -> str:
    """Return the name of a block's label, or "" if it has none."""
    if not field.is_block:
        return ""
    label = schema(field.type).label
    return "name" if field.wire == "ScalingPolicies" else label.name if label else ""
