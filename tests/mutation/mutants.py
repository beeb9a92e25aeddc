"""List the changes that Cosmic Ray's operators and our deletions can make to a module's decisions."""

import ast
import functools
import re
from pathlib import Path
from typing import NamedTuple

from cosmic_ray.ast import ast_nodes, get_ast
from cosmic_ray.mutating import mutate_code
from cosmic_ray.plugins import get_operator, operator_names

from tests.mutation.statements import MESSAGE_CALL, deletions, without_statement

_OPERATORS = re.compile(
    r"core/(AddNot|NumberReplacer|ZeroIterationForLoop|Replace(True|False|And|Or|Break|Continue)With\w+"
    r"|ReplaceUnaryOperator_Delete_(Not|USub)"
    r"|ReplaceBinaryOperator_(Add_Sub|Sub_Add|Mul_Div|Div_Mul|FloorDiv_Mul|Mod_Mul|BitOr_BitAnd|BitAnd_BitOr)"
    r"|ReplaceComparisonOperator_(Eq_NotEq|NotEq_Eq|Is_IsNot|IsNot_Is|Lt_LtE|Lt_GtE|LtE_Lt|LtE_Gt|Gt_GtE|Gt_LtE|GtE_Gt|GtE_Lt))"
)
"""Plausible mistakes. Most of the others, such as `<<` for `+`, only raise TypeError, and would flatter the result."""
_NEVER_MUTATED = {"name", "string", "newline", "trailer", "atom_expr", "simple_stmt", "param"}
"""The most common types of Parso's nodes, which no operator needs to see."""


class Mutant(NamedTuple):
    path: str
    line: int
    column: int
    operator: str
    occurrence: int
    statement: tuple[int, int]
    """The line and column of the innermost statement that contains the change."""

    @property
    def name(self):
        return f"{self.path}:{self.line}:{self.column}:{self.operator.removeprefix('core/')}:{self.occurrence}"

    def apply(self):
        """Return the mutated module's syntax tree, and the changed line."""
        source = Path(self.path).read_text()
        if self.operator.startswith("core/"):
            source = mutate_code(source, get_operator(self.operator)(), self.occurrence)
            tree = ast.parse(source)
        else:
            tree = without_statement(source, self.statement)
        return tree, source.splitlines()[self.line - 1].strip()


def mutants_of(path):
    """Return the mutants in function bodies, other than those in annotations, assertions, messages and logging."""
    source = Path(path).read_text()
    tree = ast.parse(source)
    functions = [n for n in ast.walk(tree) if isinstance(n, ast.FunctionDef | ast.AsyncFunctionDef)]
    statements = [
        node
        for function in functions
        for statement in function.body
        for node in ast.walk(statement)
        if isinstance(node, ast.stmt)
    ]
    excluded = [node for parent in ast.walk(tree) for node in _without_decisions(parent) if node]
    assignments = {(n.lineno, n.col_offset) for n in ast.walk(tree) if isinstance(n, ast.NamedExpr)}
    nodes = [node for node in ast_nodes(get_ast(source)) if node.type not in _NEVER_MUTATED]
    mutants = [Mutant(path, *start, name, 0, start) for start, name in deletions(tree).items()]
    for name, operator in _operators().items():
        starts = [start for node in nodes for start, _ in operator.mutation_positions(node)]
        for occurrence, start in enumerate(starts):
            around = [(n.lineno, n.col_offset) for n in statements if _contains(n, start)]
            if name == "core/AddNot" and start in assignments:
                continue  # `if not name := value` is a syntax error.
            if around and not any(_contains(node, start) for node in excluded):
                mutants.append(Mutant(path, *start, name, occurrence, max(around)))
    return sorted(mutants)


@functools.cache
def _operators():
    names = sorted(filter(_OPERATORS.fullmatch, operator_names()))
    return {name: get_operator(name)() for name in names}


def _without_decisions(node):
    if isinstance(node, ast.arg | ast.AnnAssign):
        return [node.annotation]
    if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
        return [node.returns]
    if isinstance(node, ast.Call) and MESSAGE_CALL.fullmatch(ast.unparse(node.func)):
        return [*node.args, *node.keywords]
    return [node] if isinstance(node, ast.Assert | ast.JoinedStr) else []


def _contains(node, position):
    return (node.lineno, node.col_offset) <= position < (node.end_lineno, node.end_col_offset)
