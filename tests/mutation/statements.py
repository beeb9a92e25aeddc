"""Delete a module's statements and guards, or record which of them run. A position is a line and a column."""

import ast
import re

PROBE = "__mutation_probe__"
"""The built-in function that `with_probes` calls."""
MESSAGE_CALL = re.compile(r"log\.\w+|.*\.(warn|report|say)|\w+Error")
_METRICS_CALL = re.compile(r".*\b_?metrics\.\w+")
_EXITS = ast.Raise | ast.Return | ast.Continue | ast.Break


def deletions(tree):
    """Return the operator's name for the position of each statement in a function that can be deleted.

    A guard is an `if` without an `else` that ends by leaving its block. Deletions that could only cause a NameError or an
    AttributeError are left out, because they would flatter the result.
    """
    operators = {}
    for function in ast.walk(tree):
        if not isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
            continue
        for node in ast.walk(function):
            if isinstance(node, ast.If) and not node.orelse and isinstance(node.body[-1], _EXITS):
                operators[_position(node)] = "DeleteGuard"
            elif _has_effect(node, function):
                operators[_position(node)] = "DeleteStatement"
    return operators


def without_statement(source, position):
    """Return the syntax tree of a module in which one statement never runs."""

    def disable(node):
        # Removing the node could change the function's free variables, which a loaded function cannot do.
        return ast.copy_location(ast.If(ast.Constant(False), [node], []), node)

    return _rewrite(source, {position}, disable)


def with_probes(source, path, positions):
    """Return the syntax tree of a module that passes `(path, line, column)` to PROBE before each of these statements."""

    def add_probe(node):
        place = ast.Constant((path, *_position(node)))
        call = ast.Call(ast.Name(PROBE, ast.Load()), [place], [])
        return [ast.copy_location(ast.Expr(call), node), node]

    return _rewrite(source, positions, add_probe)


def _has_effect(node, function):
    if isinstance(node, ast.Expr):
        value = node.value.value if isinstance(node.value, ast.Await) else node.value
        if not isinstance(value, ast.Call):
            return isinstance(node.value, ast.Await)
        name = ast.unparse(value.func)
        return not MESSAGE_CALL.fullmatch(name) and not _METRICS_CALL.fullmatch(name)
    if isinstance(node, ast.Assign):
        target = node.targets[0]
        if isinstance(target, ast.Name):
            return _is_reassigned(target, function)
        return isinstance(target, ast.Attribute | ast.Subscript) and function.name != "__init__"
    if isinstance(node, ast.Raise):
        handlers = (n for n in ast.walk(function) if isinstance(n, ast.ExceptHandler))
        return node.exc is None and any(node in handler.body for handler in handlers)
    return isinstance(node, ast.AugAssign | ast.Delete)


def _is_reassigned(target, function):
    """Whether the variable is a parameter, or got a value in an earlier statement that is indented less."""
    for node in ast.walk(function):
        if isinstance(node, ast.arg) and node.arg == target.id:
            return True
        is_store = isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)
        is_earlier = is_store and node.lineno < target.lineno
        if is_earlier and node.id == target.id and node.col_offset < target.col_offset:
            return True
    return False


def _position(node):
    return node.lineno, node.col_offset


def _rewrite(source, positions, replace):
    class Rewriter(ast.NodeTransformer):
        def visit(self, node):
            self.generic_visit(node)
            is_chosen = isinstance(node, ast.stmt) and _position(node) in positions
            return replace(node) if is_chosen else node

    return ast.fix_missing_locations(Rewriter().visit(ast.parse(source)))
