"""Limit the work that evaluating one file can cause, so that no input can stall a server."""

from typing import Any

from nomadpy.hcl import expressions as ast
from nomadpy.hcl.diagnostics import DiagnosticError

MAX_STEPS = 200_000
"""The limit on evaluated nodes and created elements per file."""
_PER_STEP = 64
"""The number of generated characters that count as one step."""


class Budget:
    """Tracks the evaluation work done for one file."""

    def __init__(self, steps: int = MAX_STEPS) -> None:
        self._remaining = steps

    def spend(self, steps: int, node: ast.Node) -> None:
        """Raises DiagnosticError at `node` if the budget is exceeded."""
        self._remaining -= steps
        if self._remaining < 0:
            raise DiagnosticError.at(
                node,
                "Too much work",
                "Evaluating the file exceeded the step limit.",
            )

    @property
    def text_left(self) -> int:
        """The number of characters that can still be generated."""
        return max(0, self._remaining) * _PER_STEP

    def made(self, value: Any, node: ast.Node) -> Any:
        """Charge the budget for a value that is created or traversed, including its contents, and return it."""
        if isinstance(value, str):
            self.spend(len(value) // _PER_STEP, node)
        elif isinstance(value, (tuple, dict)):
            self.spend(len(value), node)
            for item in value.values() if isinstance(value, dict) else value:
                if isinstance(item, (str, tuple, dict)):
                    self.made(item, node)
        return value
