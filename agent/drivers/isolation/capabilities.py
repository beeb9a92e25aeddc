"""Compute a task's Linux capabilities from its job and the operator's allowlist."""

from collections.abc import Sequence

import msgspec

from nomadpy.models.jobs import capabilities

DEFAULT_CAPS = capabilities.DEFAULT_CAPS

# Ordered by capability number.
_ALL = (
    "chown dac_override dac_read_search fowner fsetid kill setgid setuid setpcap linux_immutable net_bind_service"
    " net_broadcast net_admin net_raw ipc_lock ipc_owner sys_module sys_rawio sys_chroot sys_ptrace sys_pacct sys_admin"
    " sys_boot sys_nice sys_resource sys_time sys_tty_config mknod lease audit_write audit_control setfcap mac_override"
    " mac_admin syslog wake_alarm block_suspend audit_read perfmon bpf checkpoint_restore"
).split()


class Granted(msgspec.Struct, frozen=True, kw_only=True):
    """kept: the task's bounding set. added: capabilities that the job requested. Names are lowercase, without CAP_."""

    kept: list[str]
    added: list[str]


def grant(
    allowed: Sequence[str], add: Sequence[str], drop: Sequence[str], *, last: int = len(_ALL) - 1
) -> Granted:
    """Return the allowed defaults, minus `drop`, plus `add`. last: the kernel's highest capability number.

    Raises ValueError for an unknown name, and for one that is not allowed.
    """
    known = _ALL[: last + 1]
    permitted, added, dropped = (_names(part, known) for part in (allowed, add, drop))
    adds_all = "all" in map(_normalize, add)
    if rejected := ["all"] if adds_all and added - permitted else sorted(added - permitted):
        raise ValueError(
            f"cap_add: {', '.join(rejected)} not allowed on this node; ask the operator to update "
            'allow_caps in plugin "exec"'
        )
    if adds_all:
        added -= dropped
    kept = ((set(DEFAULT_CAPS) & permitted) - dropped) | added
    return Granted(kept=sorted(kept), added=sorted(added))


def last_known() -> int:
    """Return this kernel's highest capability number."""
    try:
        with open("/proc/sys/kernel/cap_last_cap", encoding="ascii") as file:
            return int(file.read())
    except OSError, ValueError:
        return len(_ALL) - 1


def _names(requested: Sequence[str], known: Sequence[str]) -> set[str]:
    normalized = {_normalize(name) for name in requested}
    if unknown := sorted(normalized - set(_ALL) - {"all"}):
        raise ValueError(f"unknown capability {unknown[0]!r}")
    return set(known) if "all" in normalized else normalized & set(known)


def _normalize(name: str) -> str:
    return name.lower().removeprefix("cap_")
