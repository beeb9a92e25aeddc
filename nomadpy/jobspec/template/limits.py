"""Resource limits for templates, documented in docs/reference/limits.md."""

from __future__ import annotations

MAX_SOURCE = 1 << 20
"""Characters of a template."""
MAX_OUTPUT = 8 << 20
"""Characters of what it renders."""
MAX_ITERATIONS = 200_000
MAX_CALLS = 1_000_000
MAX_DEPTH = 200
"""Templates within templates."""
MAX_SECONDS = 10.0
MAX_MEMORY = 256 << 20
"""Bytes beyond what the renderer needs itself."""
MAX_FILE = 1 << 20
"""Bytes of a file that templates read, be it their source or an input."""
MAX_INPUTS = 1000
"""Different inputs of one task's templates."""
HUGE_NUMBER = "the template has a number with too many digits"
"""The template library lets Python's ValueError for these escape."""
