"""The options of `java` tasks and of `plugin "java"`. The CLI imports this module, so keep its imports small."""

import msgspec


class JavaTaskConfig(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The config of a `java` task. Paths are as the task sees them. The last six options are those of `exec`."""

    class_: str = msgspec.field(default="", name="class")
    class_path: str = ""
    jar_path: str = ""
    jvm_options: list[str] = []
    args: list[str] = []
    work_dir: str = ""
    pid_mode: str = ""
    ipc_mode: str = ""
    cap_add: list[str] = []
    cap_drop: list[str] = []
    pids_limit: int = 0

    def arguments(self) -> list[str]:
        """Return the arguments of `java`, in Nomad's order."""
        return [
            *self.jvm_options,
            *(["-cp", self.class_path] if self.class_path else []),
            *(["-jar", self.jar_path] if self.jar_path else []),
            *([self.class_] if self.class_ else []),
            *self.args,
        ]


class JavaPolicy(msgspec.Struct, frozen=True, kw_only=True):
    """`plugin "java"`. A setting that is None has the value of `plugin "exec"`."""

    allow_caps: list[str] | None = None
    default_pid_mode: str | None = None
    default_ipc_mode: str | None = None
