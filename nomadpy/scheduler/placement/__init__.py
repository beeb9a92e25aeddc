"""Choose nodes for a task group's allocations."""

from nomadpy._compat import keep_former_attributes

keep_former_attributes(__name__)
