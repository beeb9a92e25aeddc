"""Cluster information available to the checks. By default everything is unknown, as when no agent is reachable."""

from collections.abc import Callable, Iterable

from nomadpy.jobspec.findings.blocks import Block

BlockCheck = Callable[[Block], Iterable[str]]
"""Returns messages about one block, without its location."""


class Cluster:
    """Cluster lookups. Each returns None if the answer is unknown or the caller lacks permission to see it."""

    def has(self, kind: str, name: str) -> bool | None:  # noqa: ARG002
        """Whether any node has something. kind: driver | attr | meta | volume | network | host_network.

        For the kind csi_volume, whether the job's namespace has the volume.
        """
        return None

    def defaults_to_consul(self) -> bool | None:
        """Whether the servers give `provider = "consul"` to a service that names no provider."""
        return None

    def older_claim(self, service: str) -> str | None:  # noqa: ARG002
        """Describe the namespace that keeps a service name for those that the job's namespace is shared with, or return ""."""
        return None

    def variable_exists(self, namespace: str, path: str) -> bool | None:  # noqa: ARG002
        """namespace: "" for the job's."""
        return None

    def task_may_read(self, block: Block, namespace: str, path: str) -> bool | None:  # noqa: ARG002
        """Whether the identity of the block's task may read a variable. namespace: "" for the job's."""
        return None
