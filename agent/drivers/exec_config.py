"""The config schema for `exec` tasks. The CLI uses it to validate job files, so keep its imports small."""

import msgspec


class ExecTaskConfig(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The config of an `exec` task. command: a path as the task sees it, or a program name.

    pid_mode, ipc_mode: private | host, or "" for the client's default. work_dir: as the task sees it. pids_limit: 0
    for the client's default.
    """

    command: str
    args: list[str] = []
    work_dir: str = ""
    pid_mode: str = ""
    ipc_mode: str = ""
    cap_add: list[str] = []
    cap_drop: list[str] = []
    pids_limit: int = 0
