"""The image's commands, which the job, Patroni and `nomadpy postgres` run."""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Callable

from . import backups, restore_test, seed
from .local import MemberError, get, read_settings, request, sql
from .supervisor import supervise


def _switch_over() -> None:
    # This shortens the shutdown checkpoint, during which nobody can write.
    sql("CHECKPOINT", 600)
    body = {"leader": get("/patroni").get("patroni", {}).get("name")}
    status, text = request("/switchover", body, method="POST", timeout_s=60)
    if status != 200:
        raise MemberError(text)


def main() -> int | str:
    """Return an exit code or an error message."""
    parser = argparse.ArgumentParser()
    arguments = argparse.Namespace()
    commands: dict[str, Callable[[], int | None]] = {
        "run": supervise,
        "clone": lambda: seed.clone(arguments.connstring),
        "switchover": _switch_over,
        "backup": lambda: backups.back_up(read_settings(), "full"),
        "flush": lambda: backups.flush(read_settings()),
        "test-restore": lambda: restore_test.report(
            read_settings(), arguments.disk_bytes, arguments.download_bytes
        ),
    }
    parser.add_argument("command", choices=commands)
    parser.add_argument("--connstring")
    parser.add_argument("--disk-bytes", type=int, default=0)
    parser.add_argument("--download-bytes", type=int, default=0)
    parser.parse_known_args(namespace=arguments)
    os.umask(0o077)
    try:
        return commands[arguments.command]() or 0
    except MemberError as error:
        return str(error)


if __name__ == "__main__":
    sys.exit(main())
