"""The operator's settings for the `exec` driver."""

import msgspec

from nomadpy.agent.drivers.isolation.capabilities import DEFAULT_CAPS


class ExecModes(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """`allowed_modes`: the modes that jobs may request besides "private" and the operator's default."""

    pid: list[str] = []
    ipc: list[str] = []


class ExecPolicy(msgspec.Struct, frozen=True, kw_only=True):
    """`plugin "exec"`. denied_*_ids: "0,10-20".

    dynamic_users: whether tasks without a `user` get a UID for their allocation alone, see dynamic_users.py.
    pids_limit: the maximum number of processes and threads per task.
    """

    allow_caps: list[str] = msgspec.field(default_factory=lambda: list(DEFAULT_CAPS))
    allowed_modes: ExecModes = ExecModes()
    default_pid_mode: str = "private"
    default_ipc_mode: str = "private"
    no_pivot_root: bool = False
    denied_host_uids: str = "0"
    denied_host_gids: str = "0"
    dynamic_users: bool = True
    denied_envvars: list[str] = []
    pids_limit: int = 4096
