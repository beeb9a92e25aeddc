"""Finished spans, and the IDs that join them into one trace per job version. Pure.

Every agent derives the same IDs from the job and allocation that it already has, so no trace
context is stored or sent between agents.

Spans carry only IDs, names, counts and fixed text. Error messages are left out, because they can
quote environment variables, rendered templates or URLs with credentials.
"""

import hashlib
from collections.abc import Callable, Mapping

import msgspec

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.job import Job

Attributes = Mapping[str, str | int | bool]


class Span(msgspec.Struct, frozen=True, kw_only=True):
    """A finished operation. `parent_id` is None for the root, and `error` is "" for a success."""

    trace_id: int
    span_id: int
    parent_id: int | None
    name: str
    start_ns: int
    end_ns: int
    attributes: Attributes
    error: str = ""


Emit = Callable[[Span], None]
"""Queues a span for export, without blocking."""


class JobTrace:
    """The trace of one job version."""

    def __init__(self, job: Job) -> None:
        # The submit time distinguishes a job from a purged one, or one in another cluster.
        self.id = _derive_id(16, job.namespace, job.id, job.version, job.submit_time)
        self.root_id = self.span_id("job")
        self._attributes: Attributes = {
            "nomad.namespace": job.namespace,
            "nomad.job.id": job.id,
            "nomad.job.version": job.version,
        }

    def span_id(self, *parts: str | int) -> int:
        """Return the ID of the span that `parts` identify within this trace."""
        return _derive_id(8, self.id, *parts)

    def placement_id(self, alloc: Allocation) -> int:
        """Return the ID of the span under which an allocation's client adds its own."""
        return self.span_id("placement", alloc.id)

    def span(
        self,
        name: str,
        *,
        span_id: int,
        parent_id: int | None,
        start_ns: int,
        end_ns: int,
        attributes: Attributes,
        error: str = "",
    ) -> Span:
        """Return a span of this trace. If the clocks disagree about the order, it has no duration."""
        return Span(
            trace_id=self.id,
            span_id=span_id,
            parent_id=parent_id,
            name=name,
            start_ns=min(start_ns or end_ns, end_ns),
            end_ns=end_ns,
            attributes={**self._attributes, **attributes},
            error=error,
        )


def alloc_attributes(alloc: Allocation) -> Attributes:
    """Return the attributes that identify an allocation."""
    return {
        "nomad.alloc.id": alloc.id,
        "nomad.group": alloc.task_group,
        "nomad.node.id": alloc.node_id,
        "nomad.node.name": alloc.node_name,
    }


def _derive_id(size: int, *parts: str | int) -> int:
    """The result must not change between releases, because agents of different ones share traces."""
    digest = hashlib.sha256(msgspec.json.encode(parts)).digest()
    # Zero is not a valid ID.
    return int.from_bytes(digest[:size], "big") or 1
