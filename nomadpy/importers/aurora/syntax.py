"""Evaluate an Aurora file by walking its syntax tree.

The file is Python, but it is never compiled or executed. Only the constructs below are supported; names come from
library.py and methods from values.py. As a result, a file cannot access modules, arbitrary attributes, or files
other than those it includes.
"""

import ast
import operator
import os.path
import warnings
from collections import ChainMap
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any

from nomadpy.importers.aurora.library import library
from nomadpy.importers.aurora.values import Budget, Struct, calculate, method
from nomadpy.importers.inputs import Inputs
from nomadpy.importers.source import Field
from nomadpy.runtime.errors import InvalidRequestError

MAX_LENGTH = 256 * 1024
MAX_INCLUDE_DEPTH = 10
Scope = ChainMap[str, Any]
_COMPARISONS: dict[type[ast.cmpop], Callable[[Any, Any], Any]] = {
    ast.Eq: operator.eq,
    ast.NotEq: operator.ne,
    ast.Lt: operator.lt,
    ast.LtE: operator.le,
    ast.Gt: operator.gt,
    ast.GtE: operator.ge,
    ast.Is: operator.is_,
    ast.IsNot: operator.is_not,
    ast.In: lambda item, items: item in items,
    ast.NotIn: lambda item, items: item not in items,
}


def names_of(inputs: Inputs, path: str, budget: Budget) -> Scope:
    """Return a file's definitions. Raises InvalidRequestError with the line of an unsupported construct."""
    scope: Scope = ChainMap({}, library(budget, inputs.environment))
    _File(inputs, path, budget, 0).read(scope)
    return scope


class _File:
    def __init__(self, inputs: Inputs, path: str, budget: Budget, depth: int) -> None:
        self._inputs = inputs
        self._path = path
        self._budget = budget
        self._depth = depth
        self._line = 1

    def read(self, scope: Scope, named_by: Field | None = None) -> None:
        text = self._inputs.text(self._path, named_by)
        if len(text) > MAX_LENGTH:
            raise self._error("the file is larger than 256 KiB")
        try:
            with warnings.catch_warnings(action="ignore"):
                tree = ast.parse(text)
            next(self._statements(tree.body, scope), None)
        except SyntaxError as cause:
            self._line = cause.lineno or 1
            raise self._error(f"{cause.msg} (the file is parsed as Python 3)") from cause
        except (RecursionError, MemoryError) as cause:
            raise self._error("expressions or calls are nested too deeply") from cause
        except LookupError as cause:
            raise self._error(f"an item or argument is missing: {cause}") from cause
        except (ValueError, TypeError, ArithmeticError) as cause:
            raise self._error(str(cause)) from cause

    def _error(self, message: str) -> InvalidRequestError:
        return InvalidRequestError(f"{self._path}:{self._line}: {message}")

    def _unsupported(self, node: ast.AST) -> InvalidRequestError:
        return self._error(
            f"this Python construct ({type(node).__name__}) is not supported "
            "because the file is not executed; replace it with its result"
        )

    # -- statements -------------------------------------------------------------------------------

    def _statements(self, body: list[ast.stmt], scope: Scope) -> Iterator[Any]:
        """Yields the value of a `return`, at which the caller stops."""
        for node in body:
            self._line = node.lineno
            self._budget.spend(10)
            match node:
                case ast.Return(value):
                    yield value and self._value(value, scope)
                case ast.If(test, then, otherwise):
                    yield from self._statements(
                        then if self._value(test, scope) else otherwise, scope
                    )
                case ast.For(target, items, inner, []):
                    for item in list(self._value(items, scope)):
                        self._assign(target, item, scope)
                        yield from self._statements(inner, scope)
                case _:
                    self._simple(node, scope)

    def _simple(self, node: ast.stmt, scope: Scope) -> None:
        match node:
            case ast.Assign(targets, value):
                result = self._value(value, scope)
                for target in targets:
                    self._assign(target, result, scope)
            case ast.AugAssign(target, kind, value):
                operands = self._value(target, scope), self._value(value, scope)
                self._assign(target, calculate(kind, *operands, self._budget), scope)
            case ast.Expr(ast.Call(ast.Name("include"), [name])):
                if self._depth == MAX_INCLUDE_DEPTH:
                    raise self._error(
                        f"includes are nested more than {MAX_INCLUDE_DEPTH} levels deep"
                    )
                path = os.path.join(os.path.dirname(self._path), self._value(name, scope))
                origin = Field(path, self._path, node.lineno, "include")
                _File(self._inputs, path, self._budget, self._depth + 1).read(scope, origin)
            case ast.Expr(value):
                self._value(value, scope)
            case ast.FunctionDef(decorator_list=[]):
                scope[node.name] = self._function(node, scope)
            case ast.ClassDef(bases=[ast.Name("Struct")], decorator_list=[]):
                inner = scope.new_child()
                next(self._statements(node.body, inner), None)
                scope[node.name] = Struct(node.name, dict(inner.maps[0]))
            case ast.Import() | ast.ImportFrom() | ast.Pass():
                pass  # An imported name is rejected on first use.
            case _:
                raise self._unsupported(node)

    def _assign(self, target: ast.expr, value: Any, scope: Scope) -> None:
        match target:
            case ast.Name(name):
                scope[name] = value
            case ast.Tuple(targets):
                for element, item in zip(targets, value, strict=True):
                    self._assign(element, item, scope)
            case ast.Subscript(owner, key):
                self._value(owner, scope)[self._value(key, scope)] = value
            case _:
                raise self._unsupported(target)

    def _function(self, node: ast.FunctionDef, scope: Scope) -> Callable[..., Any]:
        head = node.args
        if head.kwonlyargs or head.posonlyargs:
            raise self._unsupported(head)
        names = [arg.arg for arg in head.args]
        defaults = dict(
            zip(reversed(names), reversed(self._items(head.defaults, scope)), strict=False)
        )

        def call(*args: Any, **kwargs: Any) -> Any:
            self._budget.spend(len(names))
            extra_kwargs = {
                key: kwargs.pop(key) for key in list(kwargs) if head.kwarg and key not in names
            }
            known = defaults | dict(zip(names, args, strict=False)) | kwargs
            if (len(args) > len(names) and not head.vararg) or set(known) != set(names):
                raise TypeError(f"{node.name} takes the arguments {', '.join(names)}")
            for rest, value in ((head.vararg, args[len(names) :]), (head.kwarg, extra_kwargs)):
                known |= {rest.arg: value} if rest else {}
            return next(self._statements(node.body, scope.new_child(known)), None)

        return call

    # -- expressions ------------------------------------------------------------------------------

    def _value(self, node: ast.expr, scope: Scope) -> Any:
        self._line = node.lineno
        return self._budget.pay(self._data(node, scope))

    def _data(self, node: ast.expr, scope: Scope) -> Any:
        match node:
            case ast.Constant(str() | int() | float() | None):
                return node.value
            case ast.Name(name):
                if name not in scope:
                    raise self._error(
                        f'"{name}" is not defined; the file is not executed and imports are ignored, so use a literal value'
                    )
                return scope[name]
            case ast.List(items):
                return self._items(items, scope)
            case ast.Tuple(items):
                return tuple(self._items(items, scope))
            case ast.Dict(keys, items) if all(keys):
                names = self._items([key for key in keys if key], scope)
                return dict(zip(names, self._items(items, scope), strict=True))
            case ast.ListComp(item, loops) | ast.GeneratorExp(item, loops):
                return [self._value(item, inner) for inner in self._loops(loops, scope.new_child())]
            case ast.JoinedStr(parts):
                return "".join(self._items(parts, scope))
            case ast.FormattedValue(value, -1, None):
                return self._budget.text(self._value(value, scope))
        return self._operation(node, scope)

    def _operation(self, node: ast.expr, scope: Scope) -> Any:
        match node:
            case ast.Call():
                return self._call(node, scope)
            case ast.Attribute(owner, name):
                return method(self._value(owner, scope), name, self._budget)
            case ast.Subscript(owner, key):
                return self._value(owner, scope)[self._value(key, scope)]
            case ast.BinOp(left, kind, right):
                return calculate(
                    kind, self._value(left, scope), self._value(right, scope), self._budget
                )
            case ast.UnaryOp(ast.USub(), value):
                return -self._value(value, scope)
            case ast.UnaryOp(ast.Not(), value):
                return not self._value(value, scope)
            case ast.Compare(left, [comparison], [right]):
                return _COMPARISONS[type(comparison)](*self._items([left, right], scope))
            case ast.IfExp(test, then, otherwise):
                return self._value(then if self._value(test, scope) else otherwise, scope)
            case ast.BoolOp(junction, parts):
                for part in parts:
                    result = self._value(part, scope)
                    if bool(result) == isinstance(junction, ast.Or):
                        break
                return result
        raise self._unsupported(node)

    def _items(self, nodes: list[ast.expr], scope: Scope) -> list[Any]:
        items: list[Any] = []
        for element in nodes:
            items += (
                self._value(element.value, scope)
                if isinstance(element, ast.Starred)
                else [self._value(element, scope)]
            )
        return items

    def _loops(self, loops: list[ast.comprehension], scope: Scope) -> Iterator[Scope]:
        if not loops:
            yield scope
            return
        for item in list(self._value(loops[0].iter, scope)):
            self._assign(loops[0].target, item, scope)
            if all(self._value(test, scope) for test in loops[0].ifs):
                yield from self._loops(loops[1:], scope)

    def _call(self, node: ast.Call, scope: Scope) -> Any:
        callee, args = self._value(node.func, scope), self._items(node.args, scope)
        kwargs: dict[str, Any] = {}
        for keyword in node.keywords:
            value = self._value(keyword.value, scope)
            if keyword.arg in kwargs:
                raise self._error(f"{keyword.arg} is specified twice; remove one")
            kwargs |= {keyword.arg: value} if keyword.arg else value
        self._line = node.lineno
        if not isinstance(callee, Struct):
            return callee(*args, **kwargs)
        if args:
            raise self._error(f"{callee.kind} accepts only keyword arguments")
        self._budget.spend(len(callee.fields))
        positions = {keyword.arg or "": (self._path, keyword.lineno) for keyword in node.keywords}
        positions[""] = self._path, node.lineno
        return replace(callee, fields=callee.fields | kwargs, places=callee.places | positions)
