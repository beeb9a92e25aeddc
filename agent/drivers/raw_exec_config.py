"""The config schema for `raw_exec` tasks. The CLI uses it to validate job files, so keep its imports small."""

import msgspec


class RawExecTaskConfig(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The config of a `raw_exec` task. command: absolute, relative to the task directory, or a name in PATH."""

    command: str
    args: list[str] = []
    work_dir: str = ""
    cgroup_v2_override: str = ""
    cgroup_v1_override: list[dict[str, str]] | dict[str, str] = {}
    oom_score_adj: int = 0
    denied_envvars: list[str] = []
