"""Set up a worker's process, so that its function behaves as it would in a plain script."""

import contextlib
import contextvars
import inspect
import io
import os
import signal
import socket
import sys
import threading
from collections.abc import Callable
from types import FrameType
from typing import Any

from nomadpy.models.jobs import workers as protocol
from nomadpy.runtime.errors import ValidationError
from nomadpy.sdk._work import remove_abandoned_files
from nomadpy.sdk.serving.calls import Caller, Shutdown, flush_streams
from nomadpy.sdk.serving.server import serve_http

_STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)


def serve_forever(function: Callable[[Any], Any], *, takes_batches: bool) -> None:
    """See `serve`. Raises ValidationError outside a worker's task."""
    if _is_imported_by_child_process():
        return
    if protocol.TOKEN_VARIABLE not in os.environ:
        raise ValidationError(
            "serve() works only in the task of a job with a workers block. To try the function, call it with a Work."
        )
    remove_abandoned_files()
    # A log is not a terminal, so Python would hold back what is printed, and lose it in a crash.
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True)
    flush_streams()
    host = os.environ[protocol.HOST_VARIABLE]
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    listener = socket.create_server((host, int(os.environ[protocol.PORT_VARIABLE])), family=family)
    caller = Caller(function, takes_batches=takes_batches)
    _handle_stop_signals(caller)
    threading.Thread(
        target=serve_http,
        args=(listener, caller, os.environ[protocol.TOKEN_VARIABLE]),
        name="nomadpy-server",
        daemon=True,
        context=contextvars.copy_context(),
    ).start()
    try:
        caller.run()
    finally:
        remove_abandoned_files()


def _is_imported_by_child_process() -> bool:
    """`multiprocessing` imports the main script again in each process that it starts."""
    frame = inspect.currentframe()
    while frame is not None:
        if frame.f_globals.get("__name__") == "__mp_main__":
            return True
        frame = frame.f_back
    return False


def _handle_stop_signals(caller: Caller) -> None:
    """Exit normally, with `finally` blocks and `atexit` functions, unless the script handles the signals itself.

    The node waits for the runs in progress before it sends a signal.
    """

    def shut_down(_number: int, _frame: FrameType | None) -> None:
        caller.is_shutting_down = True
        raise Shutdown(0)

    def restore() -> None:
        # A forked child must react to signals as it would anywhere else.
        for number, handler in defaults.items():
            if signal.getsignal(number) is shut_down:
                signal.signal(number, handler)

    defaults = {
        number: handler
        for number in _STOP_SIGNALS
        if (handler := signal.getsignal(number)) in (signal.SIG_DFL, signal.default_int_handler)
    }
    # Only the main thread can set handlers.
    with contextlib.suppress(ValueError):
        for number in defaults:
            signal.signal(number, shut_down)
        os.register_at_fork(after_in_child=restore)
