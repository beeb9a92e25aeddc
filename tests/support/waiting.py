"""Wait for a state. The timeouts only end a failing test, so they allow for a busy machine."""

import asyncio
import inspect

from nomadpy.demo import client

TIMEOUT_S = 300


def wait(condition, what="the condition", seconds=TIMEOUT_S, *, every_s=0.25, ignoring=()):
    """Return the first true result of `condition`. An ApiError or one in `ignoring` counts as false. Raises TimeoutError."""

    def poll():
        try:
            return condition()
        except ignoring as error:
            raise client.ApiError(repr(error)) from error

    return client.until(poll, seconds=seconds, what=what, every_s=every_s)


def wait_for_none(find_errors, seconds=TIMEOUT_S):
    """Wait until `find_errors` returns nothing, or fail with what it returned last."""

    def has_none():
        if errors := find_errors():
            raise client.ApiError(*errors[:20])
        return True

    client.until(has_none, seconds=seconds, what="no errors", every_s=1)


async def until(condition, what="the condition", *, seconds=60, every_s=0.01):
    """Like `wait`, on the event loop. `condition` may be a coroutine function."""
    try:
        async with asyncio.timeout(seconds):
            while True:
                result = condition()
                if result := await result if inspect.iscoroutine(result) else result:
                    return result
                await asyncio.sleep(every_s)
    except TimeoutError as error:
        error.add_note(f"while waiting up to {seconds:g} s for {what}")
        raise
