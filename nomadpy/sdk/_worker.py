"""Turn a Python function into a warm worker."""

from collections.abc import Awaitable, Callable, Iterable

from nomadpy.sdk._work import Work
lazy from nomadpy.sdk.serving.process import serve_forever


def serve(function: Callable[[Work], object]) -> None:
    """Call `function` for each run of this task's job, until the task is stopped. The job needs a `workers` block.

    What it returns is the run's stdout: text and bytes as they are, None as nothing, and anything else as JSON. A generator
    streams what it yields. An exception fails the run, which is then retried, unless it is a ValidationError.

    The function is called in this thread, and in other threads only for concurrent runs. An `async def` function runs on
    one event loop.
    """
    serve_forever(function, takes_batches=False)


def serve_batches(
    function: Callable[[list[Work]], Iterable[object] | Awaitable[Iterable[object]]],
) -> None:
    """Like `serve`, for a function that takes up to the job's `batch_size` runs, and returns a result for each.

    A result that is an exception fails only its run. If the function raises one, it is called again for each run alone.
    """
    serve_forever(function, takes_batches=True)
