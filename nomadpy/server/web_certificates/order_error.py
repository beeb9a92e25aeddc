"""The error of a failed ACME order."""

from __future__ import annotations

MAX_REASON = 300


class OrderError(Exception):
    """An order failed. wait_s: how long the CA asked us to wait, or 0."""

    def __init__(self, reason: str, *, wait_s: float = 0.0) -> None:
        super().__init__(" ".join(reason.split())[:MAX_REASON])
        self.wait_s = wait_s
