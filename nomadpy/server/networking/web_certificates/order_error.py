"""The error of a failed ACME order."""

MAX_REASON = 300


class OrderError(Exception):
    """An order failed. wait_s: how long the CA asked us to wait, or 0. advice: follows the shortened reason."""

    def __init__(self, reason: str, *, wait_s: float = 0.0, advice: str = "") -> None:
        super().__init__(" ".join(reason.split())[:MAX_REASON] + advice[:MAX_REASON])
        self.wait_s = wait_s


class ChallengeError(OrderError):
    """The CA did not get the right response to its challenge."""
