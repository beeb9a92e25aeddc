"""Parse type constraints such as `string`, `list(number)`, and `object({ name = string })`."""

from nomadpy.hcl import expressions as ast
from nomadpy.hcl.diagnostics import DiagnosticError
from nomadpy.hcl.values import ANY, BOOL, NUMBER, STRING, Type

_KEYWORDS = {"string": STRING, "number": NUMBER, "bool": BOOL, "any": ANY}
_SUMMARY = "Invalid type specification"


def type_of_expression(node: ast.Node) -> Type:
    """Return the type that an expression names. Raises DiagnosticError."""
    if isinstance(node, ast.Traversal) and not node.steps:
        if node.root in _KEYWORDS:
            return _KEYWORDS[node.root]
        if node.root in ("list", "set", "map"):
            return Type(node.root, ANY)
        raise _problem(node, f'The keyword "{node.root}" is not a valid type specification.')
    if not isinstance(node, ast.Call):
        raise _problem(
            node, "Write a type such as string, list(number) or object({ name = string })."
        )
    argument = node.arguments[0] if len(node.arguments) == 1 else None
    if argument is None:
        raise _problem(node, f"{node.name} requires one argument: the element type.")
    if node.name in ("list", "set", "map"):
        return Type(node.name, type_of_expression(argument))
    if node.name == "tuple" and isinstance(argument, ast.Items):
        return Type("tuple", items=tuple(type_of_expression(item) for item in argument.items))
    if node.name == "object" and isinstance(argument, ast.Fields):
        return _object(argument)
    raise _problem(node, f'"{node.name}" is not a valid type constructor with this argument.')


def _object(node: ast.Fields) -> Type:
    fields: list[tuple[str, Type]] = []
    optional: set[str] = set()
    for key, value in node.entries:
        if isinstance(key, ast.Traversal) and not key.steps:
            name = key.root
        elif isinstance(key, ast.Literal) and isinstance(key.value, str):
            name = key.value
        else:
            raise _problem(key, "Object attribute names must be literal names, not expressions.")
        if isinstance(value, ast.Call) and value.name == "optional" and value.arguments:
            optional.add(name)
            value = value.arguments[0]
        fields.append((name, type_of_expression(value)))
    return Type("object", fields=tuple(sorted(fields)), optional=frozenset(optional))


def _problem(node: ast.Node, detail: str) -> DiagnosticError:
    return DiagnosticError.at(node, _SUMMARY, detail)
