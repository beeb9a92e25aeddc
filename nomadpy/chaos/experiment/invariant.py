"""Check the user's invariant: a shell command that must exit with 0, or a request that must succeed."""

import asyncio
import contextlib

from nomadpy.chaos.experiment.ledger import CommandError, Request, run_command
from nomadpy.runtime.printable import one_line

INVARIANT = "invariant"
"""The name under which the check is reported."""
_RETRY_S = 0.5
_MAX_DIAGNOSIS = 200


class Invariant:
    """A check that can be repeated.

    timeout_s: the limit for one attempt. patience_s: how long background work gets to restore the invariant.
    takes_id: whether it checks only the request whose ID is in $CHAOS_ID.
    """

    def __init__(
        self, check: str | Request, *, timeout_s: float, patience_s: float, takes_id: bool = False
    ) -> None:
        self._check = check
        self._timeout_s = timeout_s
        self.patience_s = patience_s
        self.takes_id = takes_id

    async def report(self, request_id: int | None = None) -> tuple[str, str]:
        """Check once. Return why it failed and all of its output, or two empty strings."""
        variables = {} if request_id is None else {"CHAOS_ID": str(request_id)}
        try:
            async with asyncio.timeout(self._timeout_s):
                await run_command(
                    self._check, variables, quiet=True, capture=True, with_stderr=True
                )
        except TimeoutError:
            return "timeout", ""
        except CommandError as error:
            return str(error), error.output.decode("utf-8-sig", "replace")
        return "", ""

    async def violation(self, request_id: int | None = None) -> str:
        """Check once. Return "" if the invariant holds, or else a reason such as "exit code 1: 2 charges for order 7"."""
        failure, output = await self.report(request_id)
        diagnosis = _first_line(output)
        return f"{failure}: {diagnosis}" if diagnosis else failure

    async def lasting_violation(self, patience_s: float | None = None) -> str:
        """Repeat the check until it holds, or return the last violation. The first attempt always completes."""
        violation = await self.violation()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self.patience_s if patience_s is None else patience_s):
                while violation:
                    await asyncio.sleep(_RETRY_S)
                    violation = await self.violation()
        return violation


def _first_line(output: str) -> str:
    line = output.lstrip().partition("\n")[0].rstrip()
    if len(line) > _MAX_DIAGNOSIS:
        line = f"{line[:_MAX_DIAGNOSIS]}..."
    return one_line(line)
