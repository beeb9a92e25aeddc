"""Run a temporary PostgreSQL server that no client can reach, and that archives nothing."""

from __future__ import annotations

import contextlib
import re
import signal
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

from .local import MemberError


def options(data: Path, port: int) -> tuple[str, ...]:
    """Return the overrides that isolate a server, and make its log readable whatever the user has configured."""
    return (
        "--listen_addresses=",
        "--unix_socket_directories=/tmp",
        f"--port={port}",
        "--ssl=off",
        "--archive_mode=off",
        "--synchronous_standby_names=",
        "--shared_buffers=32MB",
        "--logging_collector=off",
        "--log_destination=stderr",
        "--log_min_messages=warning",
        "--log_statement=none",
        "--lc_messages=C",
        "--timezone=UTC",
        f"--data_directory={data}",
        f"--hba_file={data}/pg_hba.conf",
        f"--ident_file={data}/pg_ident.conf",
    )


@contextlib.contextmanager
def running(data: Path, port: int, log_file: Path, *overrides: str) -> Iterator[None]:
    """Enter once recovery has finished. Raises MemberError if the server exits instead."""
    command = ["postgres", "-D", str(data), *options(data, port), "--hot_standby=off", *overrides]
    with log_file.open("w") as output:
        server = subprocess.Popen(command, stdout=output, stderr=output)
    try:
        while subprocess.run(["pg_isready", "-q", f"--port={port}"]).returncode:
            if server.poll() is not None:
                raise MemberError(failure(log_file.read_text(errors="replace")))
            time.sleep(0.3)
        yield
    finally:
        server.send_signal(signal.SIGINT)
        server.wait()


def failure(server_log: str) -> str:
    """Explain why a server exited."""
    errors = re.findall(r"(?:FATAL|PANIC): +(?!the database system| )(.*)", server_log)
    return f"PostgreSQL did not start: {errors[-1] if errors else server_log[-300:]}"
