"""A node's metadata."""

from collections.abc import Callable, Mapping

from nomadpy.agent.state.local_state import LocalState
from nomadpy.runtime.errors import InvalidRequestError


class Metadata:
    """Node metadata: static values from the configuration, overridden by dynamic values that operators set."""

    def __init__(
        self, static: Mapping[str, str], state: LocalState, changed: Callable[[], None]
    ) -> None:
        self._static = dict(static)
        self._dynamic: dict[str, str | None] = {}
        self._state = state
        self._changed = changed

    async def load(self) -> None:
        """Load the stored metadata."""
        self._dynamic = await self._state.meta()

    @property
    def static(self) -> Mapping[str, str]:
        """See NodeMetadata."""
        return self._static

    @property
    def dynamic(self) -> Mapping[str, str | None]:
        """See NodeMetadata."""
        return self._dynamic

    @property
    def merged(self) -> Mapping[str, str]:
        """See NodeMetadata."""
        combined = {**self._static, **self._dynamic}
        return {key: value for key, value in combined.items() if value is not None}

    async def apply(self, changes: Mapping[str, str | None]) -> None:
        """See NodeMetadata."""
        if not changes:
            raise InvalidRequestError("missing required Meta object")
        for key in changes:
            if not key or any(part == "" for part in key.split(".")):
                raise InvalidRequestError(
                    f"invalid key {key!r}: dot-separated segments must not be empty"
                )
        dynamic = {**self._dynamic, **changes}
        # None hides a static key; without one there is nothing to hide.
        kept = {k: v for k, v in dynamic.items() if v is not None or k in self._static}
        await self._state.put_meta(kept)
        self._dynamic = kept
        self._changed()
