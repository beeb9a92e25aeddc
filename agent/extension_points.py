"""The lists through which features take part in a client's work.

The core (core_agent.py) reads these and never names a feature. Each feature adds its entries in the `register` function of its
feature.py. The daemon connects the features that need the host's network through `Extensions` instead.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from pathlib import Path
from typing import Any

import msgspec

from nomadpy.agent.hooks.order import FeatureHooks
from nomadpy.agent.resources.disk_usage import VolumeMeter
from nomadpy.agent.rpc_registry import Registry
from nomadpy.agent.runner.results import Results
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.calls import NodeReply
from nomadpy.models.calls.images import RegistryLogin
from nomadpy.models.nodes.node import Node
from nomadpy.runtime.errors import UnsupportedError

Step = Callable[[], Coroutine[Any, Any, None]]


async def _no_images(*_: object) -> AsyncIterator[bytes]:
    raise UnsupportedError("this client has no image store")


class ExtensionPoints(msgspec.Struct):
    """One client's extension points. Those of its lifecycle are listed in the order of their use."""

    before_fingerprint: list[Step] = []
    """Each loads its saved state."""
    after_fingerprint: list[Step] = []
    tasks_at_start: dict[str, Step] = {}
    """These run until the agent stops, like the other tasks below. The key is a task's name."""
    restore_gates: list[Step] = []
    """The node registers only after each has returned."""
    tasks_after_restore: dict[str, Step] = {}
    tasks_after_registration: dict[str, Step] = {}
    on_close: list[Step] = []

    hooks: FeatureHooks = msgspec.field(default_factory=FeatureHooks)
    before_discard: list[Callable[[Allocation, str, list[str]], Coroutine[Any, Any, None]]] = []
    """Each gets an allocation, a dead task whose container is about to be removed, and the directories with its unsaved data."""
    before_removal: list[Callable[[Allocation, Path], Coroutine[Any, Any, None]]] = []
    """Each gets a terminal allocation and its directory on the host, which is about to be removed."""
    endpoints: list[Callable[[Registry], None]] = []
    """Each registers its RPC handlers."""
    node_descriptions: list[Callable[[Node], Node]] = []
    """Each adds to the fingerprint."""
    on_reply: list[Callable[[NodeReply], None]] = []
    """Each gets the servers' responses to registrations and heartbeats."""

    # At most one feature provides each of these. See RunnerContext and DiskLimitHook.
    image_archive: Callable[..., Awaitable[AsyncIterator[bytes]]] = _no_images
    registry_login: Callable[[str, str], Awaitable[RegistryLogin]] | None = None
    results: Results | None = None
    volume_meter: VolumeMeter | None = None
