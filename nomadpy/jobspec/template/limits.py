"""Resource limits for templates, documented in docs/reference/limits.md."""

MAX_SOURCE = 1 << 20
"""The maximum template length, in characters."""
MAX_OUTPUT = 8 << 20
"""The maximum output length, in characters."""
MAX_ITERATIONS = 200_000
MAX_CALLS = 1_000_000
MAX_DEPTH = 200
"""The maximum template nesting depth."""
MAX_SECONDS = 10.0
MAX_MEMORY = 256 << 20
"""The memory limit in bytes, on top of the renderer's baseline usage."""
MAX_FILE = 1 << 20
"""The maximum size of a template's source or input file, in bytes."""
MAX_INPUTS = 1000
"""The maximum number of distinct inputs per task."""
HUGE_NUMBER = "the template has a number with too many digits"
"""The template library lets Python's ValueError for these escape."""
