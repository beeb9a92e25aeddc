"""Track which instances recently failed to accept a connection, so that new connections try others first. Pure."""

from collections.abc import Callable, Container

from nomadpy.runtime.backoff import doubled

REFUSED_S = 1.0
"""The cooldown after a refusal. Trying again costs a client almost nothing."""
TIMED_OUT_S, MAX_TIMED_OUT_S = 5.0, 30.0
"""The cooldown after a timeout, which doubles while the instance stays unreachable."""


class Cooldowns:
    """Contains the IDs of the instances to avoid. After a timeout, only one connection at a time tests the instance."""

    def __init__(self, now_s: Callable[[], float]) -> None:
        self._now_s = now_s
        self._until_s: dict[str, float] = {}
        self._backoff_s: dict[str, float] = {}

    def __contains__(self, instance_id: object) -> bool:
        until_s = self._until_s.get(instance_id) if isinstance(instance_id, str) else None
        return until_s is not None and self._now_s() < until_s

    def chosen(self, instance_id: str) -> None:
        """Record that a connection is about to try the instance."""
        if instance_id in self._backoff_s and instance_id not in self:
            backoff_s = doubled(self._backoff_s[instance_id], MAX_TIMED_OUT_S)
            self._backoff_s[instance_id] = backoff_s
            self._until_s[instance_id] = self._now_s() + backoff_s

    def failed(self, instance_id: str, *, timed_out: bool) -> None:
        """timed_out: the instance's host did not respond at all."""
        if timed_out:
            cooldown_s = self._backoff_s.setdefault(instance_id, TIMED_OUT_S)
        else:
            cooldown_s = REFUSED_S
            self._backoff_s.pop(instance_id, None)
        self._until_s[instance_id] = self._now_s() + cooldown_s

    def connected(self, instance_id: str) -> None:
        """End the cooldown of an instance that had timed out."""
        if self._backoff_s.pop(instance_id, None) is not None:
            del self._until_s[instance_id]

    def keep(self, instance_ids: Container[str]) -> None:
        """Forget all other instances."""
        for removed_id in [key for key in self._until_s if key not in instance_ids]:
            del self._until_s[removed_id]
            self._backoff_s.pop(removed_id, None)
