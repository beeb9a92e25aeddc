"""The image's commands, which the job, Patroni and `nomadpy postgres` run."""

from __future__ import annotations

import argparse
import json
import os
import sys
from collections.abc import Callable

from . import accounts, backups, importing, parameters, restore_test, seed, unarchived
from .local import MemberError, change, get, read_settings, sql
from .supervisor import supervise


def _switch_over() -> None:
    # This shortens the shutdown checkpoint, during which nobody can write.
    sql("CHECKPOINT", 600)
    body = {"leader": get("/patroni").get("patroni", {}).get("name")}
    change("/switchover", body)


def _keep_wal() -> None:
    unarchived.set_aside()
    unarchived.compress()


_CALLS: dict[str, Callable[..., object]] = {
    "catalog": lambda: backups.survey(read_settings()),
    "parameters": parameters.current,
    "update-parameters": parameters.update,
    "store-parameters": parameters.store,
    "validate-parameters": lambda: parameters.validate(parameters.current()),
    "pending-parameters": parameters.pending,
    "overridden-parameters": parameters.overridden,
    "restart": lambda: change("/restart", {"timeout": 600}, timeout_s=900),
    "provide-account": accounts.provide,
    "set-password": accounts.set_password,
    "sessions": accounts.sessions,
    "create-extension": accounts.create_extension,
    "import": importing.load,
}


def _call() -> None:
    """Read a request from the first line of stdin, where no log sees its passwords, and print the result as JSON."""
    # Without a buffer, the rest of the input is left for a child process.
    with open(0, "rb", buffering=0, closefd=False) as stdin:
        name, arguments = json.loads(stdin.readline())
    sys.stdout.write(json.dumps(_CALLS[name](**arguments)))


def main() -> int | str:
    """Return an exit code or an error message."""
    parser = argparse.ArgumentParser()
    arguments = argparse.Namespace()
    commands: dict[str, Callable[[], int | None]] = {
        "run": supervise,
        "clone": lambda: seed.clone(arguments.connstring),
        "call": _call,
        "keep-wal": _keep_wal,
        "switchover": _switch_over,
        "backup": lambda: backups.back_up_now(read_settings()),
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
