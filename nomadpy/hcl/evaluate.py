"""Evaluate expressions, with a per-file limit on work. Pure."""

import decimal
from collections.abc import Callable, Iterator, Mapping
from decimal import Decimal
from typing import Any
lazy import difflib

from nomadpy.hcl import expressions as ast
from nomadpy.hcl.budget import Budget
from nomadpy.hcl.diagnostics import DiagnosticError
from nomadpy.hcl.elements import element_at, no_index, pairs
from nomadpy.hcl.functions.signature import ArgumentError, Function, FunctionError
from nomadpy.hcl.operators import OPERATORS
from nomadpy.hcl.type_expressions import type_of_expression
from nomadpy.hcl.values import (
    BOOL,
    NUMBER,
    NUMBERS,
    STRING,
    ConversionError,
    convert,
    equal,
    kind_of,
    to_text,
    type_of,
    unified,
)


class Evaluator:
    """Evaluates the expressions in one source file."""

    def __init__(
        self,
        text: str,
        functions: Mapping[str, Function],
        names: Mapping[str, Any],
        budget: Budget | None = None,
        look_up: Callable[[str, str, ast.Node], Any] | None = None,
    ) -> None:
        """names: the roots that have values. A reference with any other root is kept as text for the runtime.

        look_up: resolves `var.NAME` and `local.NAME` lazily.
        """
        self.budget = budget or Budget()
        self._text = text
        self._functions = functions
        self._names = dict(names)
        self._lookup = look_up

    def scoped(self, names: Mapping[str, Any]) -> Evaluator:
        """Return an evaluator with additional names in scope."""
        return Evaluator(
            self._text, self._functions, {**self._names, **names}, self.budget, self._lookup
        )

    def value(self, node: ast.Node) -> Any:
        """Evaluate an expression. Raises DiagnosticError."""
        self.budget.spend(1, node)
        return _EVALUATE[type(node)](self, node)

    # -- names

    def traversal(self, node: ast.Traversal) -> Any:
        """Resolve a name and apply its traversal steps."""
        steps = node.steps
        if node.root in self._names:
            value = self._names[node.root]
        elif self._lookup is not None and node.root in ("var", "local"):
            if not steps:
                return self._lookup(node.root, "", node)
            step, steps = steps[0], steps[1:]
            if not isinstance(step.key, str):
                raise no_index(step.start, step.end)
            location = ast.Node(step.start, step.end)
            value = self._lookup(node.root, step.key, location)
        else:
            # References that are resolved at runtime are kept verbatim.
            return "${" + self._text[node.start : node.end] + "}"
        for step in steps:
            value = element_at(value, step.key, step)
        return value

    def access(self, node: ast.Access) -> Any:
        """Evaluate `value.name`."""
        return element_at(self.value(node.source), node.step.key, node.step)

    def index(self, node: ast.Index) -> Any:
        """Evaluate `value[key]`."""
        return element_at(
            self.value(node.source), self.value(node.key), ast.Step(None, node.at, node.end, False)
        )

    def splat(self, node: ast.Splat) -> Any:
        """Evaluate `[*]`. A single value is treated as a one-element list, and null as an empty list."""
        source = self.value(node.source)
        if source is None:
            return ()
        items = source if isinstance(source, tuple) else (source,)
        return self.budget.made(
            tuple(self.scoped({"*": item}).value(node.each) for item in items), node
        )

    def item(self, _node: ast.Item) -> Any:
        """Return the current element of a splat."""
        return self._names["*"]

    # -- operators

    def unary(self, node: ast.Unary) -> Any:
        """Evaluate `-x` or `!x`."""
        value = self._operand(node.operand, BOOL if node.operator == "!" else NUMBER, "unary", node)
        return not value if node.operator == "!" else NUMBERS.minus(value)

    def binary(self, node: ast.Binary) -> Any:
        """Evaluate both operands, without short-circuiting."""
        sign = node.operator
        if sign in ("==", "!="):
            a, b = self.value(node.left), self.value(node.right)
            self.budget.made((a, b), node)
            is_equal = equal(a, b)
            return is_equal if sign == "==" else not is_equal
        kind = BOOL if sign in ("&&", "||") else NUMBER
        left = self._operand(node.left, kind, "left", node)
        right = self._operand(node.right, kind, "right", node)
        try:
            return OPERATORS[sign](left, right)
        except decimal.InvalidOperation as cause:
            raise DiagnosticError.at(
                node,
                "Operation failed",
                "Error during operation: the result is not a number.",
            ) from cause

    def _operand(self, node: ast.Node, kind: Any, side: str, parent: ast.Node) -> Any:
        value = self.value(node)
        if value is None:
            raise DiagnosticError.at(
                parent,
                "Operation failed",
                "Error during operation: argument must not be null.",
            )
        try:
            return convert(value, kind)
        except ConversionError as cause:
            raise DiagnosticError.at(
                node,
                "Invalid operand",
                f"Unsuitable value for {side} operand: {cause}.",
            ) from cause

    def conditional(self, node: ast.Conditional) -> Any:
        """Evaluate both branches, because they must be converted to a common type."""
        condition = self.flag(
            node.condition,
            "Incorrect condition type",
            "The condition expression must be of type bool.",
        )
        yes, if_false = self.value(node.yes), self.value(node.no)
        self.budget.made((yes, if_false), node)
        common = unified([type_of(yes), type_of(if_false)])
        if common is None:
            raise DiagnosticError.at(
                node,
                "Inconsistent conditional result types",
                "The true and false result expressions must have consistent types. "
                f"The 'true' value is {kind_of(yes)}, but the 'false' value is {kind_of(if_false)}.",
            )
        return convert(yes if condition else if_false, common)

    def flag(self, node: ast.Node, summary: str, detail: str) -> bool:
        """Evaluate a Boolean condition."""
        value = self.value(node)
        if value is None:
            raise DiagnosticError.at(
                node,
                "Null condition",
                "The condition value is null. Conditions must either be true or false.",
            )
        try:
            return bool(convert(value, BOOL))
        except ConversionError as cause:
            raise DiagnosticError.at(node, summary, detail) from cause

    # -- text

    def template(self, node: ast.Template) -> str:
        """Concatenate the parts of a template."""
        text = "".join(self._part(part) for part in node.parts)
        return str(self.budget.made(text, node))

    def _part(self, part: ast.Node) -> str:
        if isinstance(part, ast.Literal):
            return str(part.value)
        value = self.value(part)
        if value is None:
            raise DiagnosticError.at(
                part,
                "Invalid template interpolation value",
                "The expression result is null. Cannot include a null value in a string template.",
            )
        if not isinstance(value, (str, bool, Decimal)):
            raise DiagnosticError.at(
                part,
                "Invalid template interpolation value",
                f"Cannot include the given value in a string template: string required, but have {kind_of(value)}.",
            )
        return to_text(value)

    def template_if(self, node: ast.TemplateIf) -> str:
        """`%{ if }`."""
        condition = self.flag(
            node.condition,
            "Invalid condition",
            "The condition of an if directive must be true or false.",
        )
        return self.template(node.yes if condition else node.no)

    def template_for(self, node: ast.TemplateFor) -> str:
        """`%{ for }`."""
        collection = self.value(node.collection)
        text = "".join(
            self.scoped(
                {node.key: key, node.value: item} if node.key else {node.value: item}
            ).template(node.body)
            for key, item in self._iterate(collection, node.collection)
        )
        return str(self.budget.made(text, node))

    # -- collections

    def items(self, node: ast.Items) -> Any:
        """`[a, b]`."""
        return self.budget.made(tuple(self.value(item) for item in node.items), node)

    def fields(self, node: ast.Fields) -> Any:
        """Evaluate `{ a = b }`. The last duplicate key wins."""
        attributes = {self.key(key): self.value(value) for key, value in node.entries}
        return self.budget.made(attributes, node)

    def key(self, node: ast.Node) -> str:
        """Evaluate an object key. A bare name is a string."""
        if isinstance(node, ast.Traversal) and not node.steps:
            return node.root
        if isinstance(node, ast.Traversal):
            raise DiagnosticError.at(
                node,
                "Ambiguous attribute key",
                'Put the key in parentheses if it is a reference, or in quotes if it is a literal string: "a.b".',
            )
        return self._key_text(self.value(node), node)

    def _key_text(self, value: Any, node: ast.Node) -> str:
        if value is None:
            raise DiagnosticError.at(node, "Null value as key", "Can't use a null value as a key.")
        try:
            return str(convert(value, STRING))
        except ConversionError as cause:
            raise DiagnosticError.at(
                node,
                "Incorrect key type",
                f"Can't use this value as a key: {cause}.",
            ) from cause

    def for_(self, node: ast.For) -> Any:
        """`[for ...]` and `{for ...}`."""
        items: list[Any] = []
        fields: dict[str, Any] = {}
        collection = self.value(node.collection)
        for key, item in self._iterate(collection, node.collection):
            inner = self.scoped(
                {node.key: key, node.value: item} if node.key else {node.value: item}
            )
            if node.condition is not None and not inner.flag(
                node.condition,
                "Invalid 'for' condition",
                "The 'if' clause value must be of type bool.",
            ):
                continue
            if node.result_key is None:
                items.append(inner.value(node.result))
                continue
            name = self._key_text(inner.value(node.result_key), node.result_key)
            value = inner.value(node.result)
            if node.groups:
                fields.setdefault(name, []).append(value)
            elif name in fields:
                raise DiagnosticError.at(
                    node.result_key,
                    "Duplicate object key",
                    "Two different items produced the same key in this 'for' expression. "
                    "If duplicates are expected, use the ellipsis (...) after the value expression to enable grouping by key.",
                )
            else:
                fields[name] = value
        if node.result_key is None:
            return self.budget.made(tuple(items), node)
        if node.groups:
            fields = {name: tuple(group) for name, group in fields.items()}
        return self.budget.made(fields, node)

    def _iterate(self, collection: Any, node: ast.Node) -> Iterator[tuple[Any, Any]]:
        if collection is None:
            raise DiagnosticError.at(
                node,
                "Iteration over null value",
                "A null value cannot be used as the collection in a 'for' expression.",
            )
        if not isinstance(collection, (tuple, dict)):
            raise DiagnosticError.at(
                node,
                "Iteration over non-iterable value",
                f"A value of type {kind_of(collection)} cannot be used as the collection in a 'for' expression.",
            )
        return pairs(collection)

    # -- functions

    def call(self, node: ast.Call) -> Any:
        """Call a function. `try` and `can` catch errors in their arguments."""
        if node.name in ("try", "can"):
            return self._attempt(node)
        if node.name == "convert" and len(node.arguments) == 2:
            return self._convert(node)
        function = self._functions.get(node.name)
        name_end = node.start + len(node.name)
        if function is None:
            raise DiagnosticError(
                node.start,
                name_end,
                "Call to unknown function",
                f'There is no function named "{node.name}".{_suggestion(node.name, self._functions)}',
            )
        values = [self.value(argument) for argument in node.arguments]
        if node.expands:
            last = values.pop()
            if not isinstance(last, tuple):
                location = node.arguments[-1]
                raise DiagnosticError.at(
                    location,
                    "Invalid expanding argument value",
                    "The expanding argument (indicated by ...) must be of a tuple, list, or set type.",
                )
            values += last
        self.budget.spend(function.steps, node)
        self.budget.made(tuple(values), node)
        try:
            return self.budget.made(function.call(values, self.budget.text_left), node)
        except ArgumentError as cause:
            self._bad_argument(node, cause)
            raise
        except (FunctionError, ConversionError) as cause:
            raise DiagnosticError(
                node.start,
                node.opened,
                "Error in function call",
                f'Call to function "{node.name}" failed: {cause}.',
            ) from cause

    def _bad_argument(self, node: ast.Call, cause: ArgumentError) -> None:
        if cause.missing:
            start, end = node.closed, node.closed + 1
        else:
            location = node.arguments[min(cause.position, len(node.arguments) - 1)]
            start, end = location.start, location.head
        raise DiagnosticError(start, end, cause.summary, str(cause)) from cause

    def _convert(self, node: ast.Call) -> Any:
        """Evaluate `convert(value, type)`, whose second argument is a type expression."""
        target_type = type_of_expression(node.arguments[1])
        try:
            return self.budget.made(convert(self.value(node.arguments[0]), target_type), node)
        except ConversionError as cause:
            location = node.arguments[0]
            raise DiagnosticError(
                location.start,
                location.head,
                "Invalid function argument",
                f'Invalid value for "value" parameter: {cause}.',
            ) from cause

    def _attempt(self, node: ast.Call) -> Any:
        written = []
        for argument in node.arguments:
            try:
                value = self.value(argument)
            except DiagnosticError as error:
                if error.problem.summary == "Too much work":
                    raise
                written.append(error.problem)
            else:
                return True if node.name == "can" else value
        if node.name == "can":
            return False
        reasons = "".join(f" {problem.summary}: {problem.detail}" for problem in written)
        raise DiagnosticError(
            node.start,
            node.opened,
            "Error in function call",
            f'Call to function "try" failed: no expression succeeded:{reasons}',
        )


def _suggestion(name: str, known: Mapping[str, Any]) -> str:
    close = difflib.get_close_matches(name, known, n=1, cutoff=0.6)
    return f' Did you mean "{close[0]}"?' if close else ""


_EVALUATE: dict[type[ast.Node], Callable[[Evaluator, Any], Any]] = {
    ast.Literal: lambda _, node: node.value,
    ast.Template: Evaluator.template,
    ast.Wrapped: lambda evaluator, node: evaluator.value(node.inner),
    ast.TemplateIf: Evaluator.template_if,
    ast.TemplateFor: Evaluator.template_for,
    ast.Traversal: Evaluator.traversal,
    ast.Access: Evaluator.access,
    ast.Index: Evaluator.index,
    ast.Item: Evaluator.item,
    ast.Splat: Evaluator.splat,
    ast.Parentheses: lambda evaluator, node: evaluator.value(node.inner),
    ast.Unary: Evaluator.unary,
    ast.Binary: Evaluator.binary,
    ast.Conditional: Evaluator.conditional,
    ast.Call: Evaluator.call,
    ast.Items: Evaluator.items,
    ast.Fields: Evaluator.fields,
    ast.For: Evaluator.for_,
}
