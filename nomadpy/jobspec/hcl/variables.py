"""Job file variables and locals (`var.NAME` and `local.NAME`), evaluated lazily."""

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from nomadpy.hcl import expressions as ast
from nomadpy.hcl.body_parser import json_body, parse_body
from nomadpy.hcl.budget import Budget
from nomadpy.hcl.diagnostics import Diagnostic, DiagnosticError, NamedText
from nomadpy.hcl.elements import unsupported_attribute
from nomadpy.hcl.evaluate import Evaluator
from nomadpy.hcl.expression_parser import parse_expression
from nomadpy.hcl.functions.signature import Function
from nomadpy.hcl.type_expressions import type_of_expression
from nomadpy.hcl.values import ANY, STRING, ConversionError, convert, type_of
from nomadpy.jobspec.hcl.block_errors import unsupported_argument, unsupported_block

_UNSET = object()
_KNOWN = ("type", "default", "description")


class Assignment(NamedTuple):
    """A value assigned to a variable.

    source: where it came from. literal: for a string variable, the raw text is the value.
    """

    source: NamedText
    node: ast.Node | None
    text: str
    start: int = 0


class Variable:
    """One `variable` block, or one line of `variables`."""

    def __init__(self, name: str, start: int, end: int) -> None:
        self.name = name
        self.start, self.end = start, end
        self.type = ANY
        self.is_typed = False
        self.value: Any = _UNSET
        self.validations: list[ast.Block] = []


def given_in_file(source: NamedText) -> dict[str, Assignment]:
    """Parse a variable file in HCL or JSON. Raises DiagnosticError."""
    if source.text.lstrip().startswith("{"):
        node = parse_expression(source.text, is_json=True)
        body = json_body(node) if isinstance(node, ast.Fields) else ast.Body()
    else:
        body = parse_body(source.text)
    for block in body.blocks:
        raise unsupported_block(block, (), ())
    return {
        name: Assignment(source, attribute.value, "", attribute.start)
        for name, attribute in body.attributes.items()
    }


class Scope:
    """The values that a file's expressions can refer to."""

    def __init__(
        self,
        source: NamedText,
        functions: Mapping[str, Function],
        given: Mapping[str, Assignment],
        report: Callable[[NamedText, Diagnostic], None],
    ) -> None:
        """given: the highest-precedence external assignment of each name. report: receives each error."""
        self.budget = Budget()
        self.variables: dict[str, Variable] = {}
        self._source = source
        self._functions = functions
        self._assignments = given
        self._report = report
        self._locals: dict[str, ast.Attribute] = {}
        self._values: dict[str, Any] = {}
        self._running: list[str] = []
        self.evaluator = Evaluator(source.text, functions, {}, self.budget, self._lookup)

    def add_variable(self, block: ast.Block) -> None:
        """Read `variable "name" { }`."""
        variable = Variable(block.labels[0].text, block.start, block.end)
        attributes = block.body.attributes
        for attribute in attributes.values():
            if attribute.name not in _KNOWN:
                self._note(unsupported_argument(attribute, _KNOWN).problem)
        for inner in block.body.blocks:
            if inner.type == "validation":
                variable.validations.append(inner)
            else:
                self._note(unsupported_block(inner, ("validation",), _KNOWN).problem)
        try:
            if "type" in attributes:
                variable.type, variable.is_typed = (
                    type_of_expression(_type_node(attributes["type"].value)),
                    True,
                )
            if "default" in attributes:
                self._default(variable, attributes["default"].value)
        except DiagnosticError as error:
            self._note(error.problem)
            variable.value = None
        self._define(variable)

    def add_variables(self, body: ast.Body) -> None:
        """Read `variables { name = default }`."""
        for attribute in body.attributes.values():
            variable = Variable(attribute.name, attribute.start, attribute.end)
            try:
                self._default(variable, attribute.value)
            except DiagnosticError as error:
                self._note(error.problem)
                variable.value = None
            self._define(variable)

    def add_locals(self, body: ast.Body) -> None:
        """Read `locals { name = value }`. The last duplicate wins."""
        self._locals |= body.attributes

    def settle(self) -> None:
        """Assign and validate the variables, and evaluate all locals."""
        for variable in self.variables.values():
            if variable.name in self._assignments:
                self._set(variable, self._assignments[variable.name])
            if variable.value is not _UNSET:
                for block in variable.validations:
                    self._validate(variable, block)
        for name, attribute in self._locals.items():
            location = ast.Node(attribute.start, attribute.end)
            try:
                self._local(name, location)
            except DiagnosticError as error:
                self._note(error.problem)

    # -- definitions

    def _define(self, variable: Variable) -> None:
        if variable.name in self.variables:
            name = variable.name
            self._note(
                Diagnostic(
                    -1, -1, "Duplicate variable", f"Duplicate {name} variable definition found."
                )
            )
            return
        self.variables[variable.name] = variable

    def _default(self, variable: Variable, node: ast.Node) -> None:
        value = self._constant(self._source, node)
        if not variable.is_typed:
            variable.type = type_of(value)
        try:
            variable.value = convert(value, variable.type)
        except ConversionError as cause:
            raise DiagnosticError.at(
                node,
                "Invalid default value for variable",
                f"This default value is not compatible with the variable's type constraint: {cause}.",
            ) from cause

    def _set(self, variable: Variable, assignment: Assignment) -> None:
        variable.value = None
        try:
            variable.value = self._assigned_value(variable, assignment)
        except DiagnosticError as error:
            problem = error.problem
            if assignment.node is None:
                # The text is the value itself and may be secret, so do not show any of it.
                problem = problem._replace(start=-1, end=-1)
            self._report(assignment.source, problem)

    def _assigned_value(self, variable: Variable, assignment: Assignment) -> Any:
        node = assignment.node
        if node is None and variable.type.kind in ("string", "number", "any"):
            value: Any = assignment.text
            node = ast.Node(0, len(assignment.text))
        else:
            node = node or parse_expression(assignment.text)
            value = self._constant(assignment.source, node)
        try:
            return convert(value, variable.type)
        except ConversionError as cause:
            raise DiagnosticError.at(
                node,
                "Invalid value for variable",
                f"The value for {variable.name} is not compatible with the variable's type constraint: {cause}.",
            ) from cause

    def _constant(self, source: NamedText, node: ast.Node) -> Any:
        """Evaluate an expression that must not contain references or calls."""
        return _Constants(source.text, {}, {}, self.budget).value(node)

    def _validate(self, variable: Variable, block: ast.Block) -> None:
        attributes = block.body.attributes
        for attribute in attributes.values():
            if attribute.name not in ("condition", "error_message"):
                self._note(unsupported_argument(attribute, ("condition", "error_message")).problem)
        for name in ("condition", "error_message"):
            if name not in attributes:
                detail = f'The argument "{name}" is required, but no definition was found.'
                self._note(
                    Diagnostic(block.opened, block.opened, "Missing required argument", detail)
                )
                return
        names = {"var": {variable.name: variable.value}}
        evaluator = Evaluator(self._source.text, self._functions, names, self.budget)
        try:
            holds = evaluator.flag(
                attributes["condition"].value,
                "Invalid variable validation result",
                "The condition must be true or false.",
            )
            message = convert(evaluator.value(attributes["error_message"].value), STRING)
        except (DiagnosticError, ConversionError) as error:
            if isinstance(error, DiagnosticError):
                self._note(error.problem)
            return
        if not holds:
            self._note(
                Diagnostic(variable.start, variable.end, "Invalid value for variable", f"{message}")
            )

    # -- references

    def _lookup(self, root: str, name: str, location: ast.Node) -> Any:
        if root == "local":
            if not name:
                return {key: self._local(key, location) for key in self._locals}
            return self._local(name, location)
        if not name:
            return {
                key: variable.value
                for key, variable in self.variables.items()
                if variable.value is not _UNSET
            }
        variable = self.variables.get(name)
        if variable is None:
            raise unsupported_attribute(name, location.start, location.end)
        if variable.value is _UNSET:
            raise DiagnosticError(
                -1,
                -1,
                f'Unset variable "{name}"',
                "A used variable must be set or have a default value.",
            )
        return variable.value

    def _local(self, name: str, location: ast.Node) -> Any:
        if name in self._values:
            return self._values[name]
        attribute = self._locals.get(name)
        if attribute is None:
            raise unsupported_attribute(name, location.start, location.end)
        if name in self._running:
            cycle = " -> ".join([*self._running[self._running.index(name) :], name])
            raise DiagnosticError.at(
                attribute,
                "Cycle in local values",
                f"These local values depend on each other: {cycle}.",
            )
        if len(self._running) > 100:
            raise DiagnosticError.at(
                location,
                "Nested too deeply",
                "A chain of dependent local values must not be longer than 100.",
            )
        self._running.append(name)
        try:
            self._values[name] = self.evaluator.value(attribute.value)
        finally:
            self._running.pop()
        return self._values[name]

    def _note(self, problem: Diagnostic) -> None:
        self._report(self._source, problem)


class _Constants(Evaluator):
    """A scope that rejects references and function calls."""

    def value(self, node: ast.Node) -> Any:
        if isinstance(node, ast.Call):
            raise DiagnosticError.at(
                node,
                "Function calls not allowed",
                "Functions may not be called here.",
            )
        if isinstance(node, ast.Traversal):
            raise DiagnosticError(
                node.start,
                node.root_end,
                "Variables not allowed",
                "Variables may not be used here.",
            )
        return super().value(node)


def _type_node(node: ast.Node) -> ast.Node:
    """In JSON syntax, a type is written as a string."""
    if isinstance(node, ast.Literal) and isinstance(node.value, str):
        return parse_expression(node.value)
    return node
