"""Turn a Python function into a warm worker."""

from collections.abc import Callable

from nomadpy.sdk._work import Work
lazy from nomadpy.sdk._worker_server import serve_forever


def serve(function: Callable[[Work], object]) -> None:
    """Call `function` for each run of this task's job, until the task is stopped. The job needs a `workers` block.

    What it returns is the run's stdout: text and bytes as they are, None as nothing, and anything else as JSON. An exception
    fails the run, which is then retried, unless it is a ValidationError. Concurrent runs get a thread each.
    """
    serve_forever(function)
