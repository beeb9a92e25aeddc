"""The options of `qemu` tasks and of `plugin "qemu"`. The CLI imports this module, so keep its imports small."""

import msgspec


class QemuTaskConfig(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The config of a `qemu` task. emulator: the suffix of `qemu-system-*`. port_map: guest ports by label."""

    image_path: str
    drive_interface: str = "ide"
    emulator: str = "x86_64"
    machine_type: str = "pc"
    accelerator: str = "tcg"
    graceful_shutdown: bool = False
    guest_agent: bool = False
    port_map: dict[str, int] = {}
    args: list[str] = []


class QemuPolicy(msgspec.Struct, frozen=True, kw_only=True):
    """`plugin "qemu"`. image_paths: host directories with images that any job may use.

    args_allowlist, emulators_allowlist: the flags and emulators that jobs may use; empty allows all, as in Nomad.
    QEMU runs in a container either way, so no flag reaches more of the host than an `exec` task can.
    """

    image_paths: list[str] = []
    args_allowlist: list[str] = []
    emulators_allowlist: list[str] = []
