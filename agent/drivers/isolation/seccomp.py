"""The seccomp filter for isolated tasks.

The filter is a denylist, so ordinary programs run unchanged, including those built for a newer kernel. System calls
guarded by a capability are allowed if the task has that capability. The remaining blocked calls are used far more
often by kernel exploits than by applications.
"""

import platform
from collections.abc import Collection
from typing import Any

_EPERM = 1
_ENOSYS = 38

# Blocked unless the task has the capability.
_BY_CAPABILITY = {
    "dac_read_search": "open_by_handle_at",
    "sys_admin": (
        "bpf fanotify_init fsconfig fsmount fsopen fspick lookup_dcookie mount mount_setattr move_mount open_tree"
        " perf_event_open pivot_root quotactl quotactl_fd setdomainname sethostname setns swapoff swapon umount umount2"
        " unshare"
    ),
    "sys_boot": "kexec_file_load kexec_load reboot",
    "sys_module": "create_module delete_module finit_module init_module",
    "sys_pacct": "acct",
    "sys_rawio": "ioperm iopl",
    "sys_time": "clock_settime clock_settime64 settimeofday stime",
    "sys_tty_config": "vhangup",
    "syslog": "syslog",
}
# Always blocked: keyrings are shared by all of a user's containers, and the rest are obsolete or often exploited.
_NEVER = (
    "_sysctl add_key get_kernel_syms io_uring_enter io_uring_register io_uring_setup keyctl nfsservctl query_module"
    " request_key sysfs userfaultfd uselib ustat vm86 vm86old"
)
# The clone flags that create namespaces: cgroup, uts, ipc, user, pid, net, mount.
_NAMESPACE_FLAGS = (
    0x02000000,
    0x04000000,
    0x08000000,
    0x10000000,
    0x20000000,
    0x40000000,
    0x00020000,
)
_ARCHITECTURES = {
    "x86_64": ["SCMP_ARCH_X86_64", "SCMP_ARCH_X86", "SCMP_ARCH_X32"],
    "aarch64": ["SCMP_ARCH_AARCH64", "SCMP_ARCH_ARM"],
}


def profile(capabilities: Collection[str], machine: str = "") -> dict[str, Any]:
    """Build an OCI bundle's `linux.seccomp` for a task with these capabilities. machine: as reported by uname."""
    denied = _NEVER.split()
    for capability, calls in _BY_CAPABILITY.items():
        if capability not in capabilities:
            denied += calls.split()
    rules = [_deny_rule(sorted(denied), _EPERM)]
    if "sys_admin" not in capabilities:
        # A filter cannot inspect clone3's flags. C libraries fall back to clone.
        rules.append(_deny_rule(["clone3"], _ENOSYS))
        rules += [
            {
                **_deny_rule(["clone"], _EPERM),
                "args": [{"index": 0, "value": flag, "valueTwo": flag, "op": "SCMP_CMP_MASKED_EQ"}],
            }
            for flag in _NAMESPACE_FLAGS
        ]
    return {
        "defaultAction": "SCMP_ACT_ALLOW",
        "architectures": _ARCHITECTURES.get(machine or platform.machine(), []),
        "syscalls": rules,
    }


def _deny_rule(names: list[str], error: int) -> dict[str, Any]:
    return {"names": names, "action": "SCMP_ACT_ERRNO", "errnoRet": error}
