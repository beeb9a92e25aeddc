"""Kill a helper process that no longer responds, and so cannot report its own PID."""

import contextlib
import os

import psutil


def kill_processes_in(directory: str | os.PathLike[str], argument: str) -> None:
    """Kill the processes with this working directory and an argument that ends with `argument`. Blocking.

    The directory is private to one agent, so this cannot match the helpers of another.
    """
    real_path = os.path.realpath(directory)
    for process in psutil.process_iter():
        # Other users' processes cannot be inspected, and any process may exit during the scan.
        with contextlib.suppress(psutil.Error):
            if process.cwd() == real_path and any(
                word.endswith(argument) for word in process.cmdline()
            ):
                process.kill()
