"""Install distribution packages. None is ever removed, and only `upgrade` changes or restarts an installed one."""

from __future__ import annotations

import contextlib
import platform
import re
import time
from collections.abc import Iterator
from pathlib import Path

from nomadpy.provisioning.host import files
from nomadpy.provisioning.host.process import (
    Detail,
    HostError,
    Report,
    attempt,
    is_installed,
    run,
    stream,
)

CERTIFICATES = "ca-certificates"
"""Downloads need it, so it is installed first."""

_CLIENT = {
    "docker.io": ("dockerd", "docker"),
    "runc": ("runc", "crun"),
    "containernetworking-plugins": ("/usr/lib/cni/bridge", "/opt/cni/bin/bridge"),
    "iproute2": ("ip",),
    "iptables": ("iptables",),
    "nftables": ("nft",),
    "conntrack": ("conntrack",),
    "wireguard-tools": ("wg",),
    "haproxy": ("haproxy",),
    "keepalived": ("keepalived",),
    "restic": ("restic",),
    "rsync": ("rsync",),
}
"""Each package, and the programs that make it unnecessary, wherever they came from."""
_TIME_SERVICES = (
    "/lib/systemd/systemd-timesyncd",
    "chronyd",
    "ntpd",
    "openntpd",
    "ntp-daemon",
    "ptp4l",
)
_RUN_BY_AGENT = ("haproxy", "keepalived")
_UNFINISHED = Path("/var/lib/nomadpy-packages.unfinished")
"""Lists the packages that are being installed. Their programs exist long before they are configured."""
_LOG = Path("/var/log/nomadpy-packages.log")
_DOWNLOAD = re.compile(r"dlstatus:\d+:(\d+(?:\.\d+)?):(.*)")
_LOCK_WAIT_S = 300
_LOCK_POLL_S = 5
_DPKG = ("-o", f"DPkg::Lock::Timeout={_LOCK_WAIT_S}", "-o", "Dpkg::Options::=--force-confold")
_INSTALL = (
    *("apt-get", "install", "--yes", "--no-install-recommends", "--no-remove", "--no-upgrade"),
    *_DPKG,
)
# On Ubuntu, needrestart would restart unrelated services.
_UNATTENDED = {
    "DEBIAN_FRONTEND": "noninteractive",
    "NEEDRESTART_SUSPEND": "1",
    "NEEDRESTART_MODE": "l",
}


def is_supported() -> bool:
    """Return whether the host runs Debian, Ubuntu or a derivative."""
    with contextlib.suppress(OSError):
        release = platform.freedesktop_os_release()
        family = {release["ID"], *release.get("ID_LIKE", "").split()}
        return bool(family & {"debian", "ubuntu"}) and is_installed("apt-get")
    return False


def missing_for_install() -> list[str]:
    """Return the Debian names of the packages that are needed to install nomadpy."""
    has_certificates = any(Path("/etc/ssl/certs").glob("*")) and CERTIFICATES not in _unfinished()
    return [] if has_certificates else [CERTIFICATES]


def missing_for_client() -> list[str]:
    """Return the Debian names of the packages that a client lacks."""
    names = [name for name, programs in _CLIENT.items() if not any(map(is_installed, programs))]
    # Docker cannot start a container if the kernel has AppArmor but its parser is missing.
    has_apparmor = Path("/sys/kernel/security/apparmor").exists()
    if "docker.io" in names and has_apparmor and not is_installed("apparmor_parser"):
        names.append("apparmor")
    return names + [name for name in _unfinished() if name not in (*names, CERTIFICATES)]


def missing_for_clock() -> list[str]:
    """Return the package of a time service, if the host has none. A container uses its host's clock."""
    # The program is missing without systemd, and exits with 1 outside a container.
    has_own_clock = attempt("systemd-detect-virt", "--container").returncode == 1
    is_missing = has_own_clock and not any(map(is_installed, _TIME_SERVICES))
    return ["systemd-timesyncd"] if is_missing else []


def plan(names: list[str], *, supported: bool) -> str:
    """Describe what `install` would do."""
    if not names:
        return "No packages are missing"
    if supported:
        return f"Install packages: {', '.join(names)}"
    return f"This is not Debian or Ubuntu, so install the equivalents of these packages yourself: {', '.join(names)}"


def install(report: Report, names: list[str], *, updates_lists: bool = True) -> list[str]:
    """Install packages, and return a warning for each that was left out. Raises HostError."""
    if not names:
        return []
    if not is_supported():
        return [plan(names, supported=False)]
    if updates_lists:
        with _durable_lists():
            _update_lists(report)
    if unfinished := _unfinished():
        # They need the steps after the installation too.
        names = list(dict.fromkeys([*names, *unfinished]))
        _repair(report)
    # Debian 13 packages the CLI separately. In Debian 12 and Ubuntu, docker.io includes it.
    if "docker.io" in names and "docker-cli" in attempt("apt-cache", "depends", "docker.io").stdout:
        names = [*names, "docker-cli"]
    accepted, warnings = _without_side_effects(names)
    if accepted:
        report(f"Installing {', '.join(accepted)}")
        new = [name for name in accepted if name in unfinished or not is_installed(name)]
        files.write(_UNFINISHED, " ".join(new))
        try:
            _run_unattended(report, *_INSTALL, *accepted)
        finally:
            warnings += _disable_services([name for name in _RUN_BY_AGENT if name in new])
    # dpkg syncs what it unpacks, but not what the packages' scripts and services write.
    _flush("/etc", "/usr", "/var/lib")
    files.remove(_UNFINISHED)
    return warnings


def upgrade(report: Report) -> None:
    """Install the available updates, including new kernels, and keep edited configuration files. Raises HostError."""
    with _durable_lists():
        _update_lists(report)
    if attempt("dpkg", "--audit").stdout.strip():
        _repair(report)
    report("Installing updates")
    _run_unattended(report, "apt-get", "upgrade", "--yes", "--with-new-pkgs", "--no-remove", *_DPKG)
    _flush("/etc", "/usr", "/var/lib")


def _disable_services(names: list[str]) -> list[str]:
    """Return a warning for each that stays enabled. Every call of systemctl reloads systemd, so one tries them all."""
    if not names or attempt("systemctl", "disable", "--now", *names).returncode == 0:
        return []
    return [
        f"The agent runs its own {name}. Disable the package's service: systemctl disable --now {name}"
        for name in names
        if attempt("systemctl", "disable", "--now", name).returncode
    ]


def _flush(*paths: str | Path) -> None:
    run("sync", "-f", *paths, doing="flushing the packages to disk")


@contextlib.contextmanager
def _durable_lists() -> Iterator[None]:
    """apt does not sync its package lists, and takes one that a power cut has emptied to be up to date."""
    marker = _UNFINISHED.with_suffix(".updating")
    if marker.exists():
        setting = run(
            "apt-config", "shell", "LISTS", "Dir::State::lists/d", doing="finding the package lists"
        )
        for file in Path(setting.split("'")[1]).glob("*_*"):
            file.unlink()
        attempt("apt-get", "clean")
    files.write(marker, "")
    try:
        yield
    finally:
        _flush("/var/lib", "/var/cache")
        files.remove(marker)


def _unfinished() -> list[str]:
    return _UNFINISHED.read_text().split() if _UNFINISHED.exists() else []


def _repair(report: Report) -> None:
    report("Finishing an interrupted installation")
    # apt reuses a downloaded package if it has the right size.
    attempt("apt-get", "clean")
    # apt does not run until dpkg has. If dpkg fails for a dependency that was not unpacked, apt adds it.
    with contextlib.suppress(HostError):
        _run_unattended(report, "dpkg", "--force-confold", "--configure", "--pending")
    listed = attempt("dpkg-query", "-Wf", "${db:Status-Eflag} ${binary:Package}\n").stdout
    half_unpacked = re.findall(r"^reinstreq (\S+)", listed, re.MULTILINE)
    _run_unattended(report, *_INSTALL, "--fix-broken", "--upgrade", "--reinstall", *half_unpacked)


def _run_unattended(report: Report, *command: str) -> None:
    def show(line: str) -> None:
        if download := _DOWNLOAD.match(line):
            report(Detail(download[2], float(download[1]) / 100))
        elif line.startswith("Waiting for"):
            report(line)
        elif not line.startswith(("dlstatus:", "pmstatus:")):
            report(Detail(line))

    stream(
        *command,
        *(("-o", "APT::Status-Fd=1") if command[0] == "apt-get" else ()),
        doing="installing packages",
        report=show,
        shown=("Fetched", "Unpacking", "Setting up", "Waiting for", "dlstatus:", "pmstatus:"),
        variables=_UNATTENDED,
        log=_LOG,
    )


def _update_lists(report: Report) -> None:
    report("Updating the package lists")
    # A new cloud host runs apt at first boot, and DPkg::Lock::Timeout does not cover this lock.
    for _ in range(_LOCK_WAIT_S // _LOCK_POLL_S):
        result = attempt("apt-get", "update")
        if "Could not get lock" not in result.stderr:
            if result.returncode:  # One broken third-party repository need not stop the setup.
                report(f"Warning: apt-get update failed: {result.stderr.strip()}")
            return
        report("Waiting for another apt process")
        time.sleep(_LOCK_POLL_S)  # noqa: TID251
    raise HostError("Another apt process is still running. Rerun this command when it is done.")


def _without_side_effects(names: list[str]) -> tuple[list[str], list[str]]:
    if not _obstacle(names):
        return names, []
    accepted, warnings = list[str](), []
    for name in names:
        if obstacle := _obstacle([*accepted, name]):
            warnings.append(
                f"{name} was not installed: {obstacle}. To install it yourself, run: apt-get install {name}"
            )
        else:
            accepted.append(name)
    return accepted, warnings


def _obstacle(names: list[str]) -> str:
    result = attempt(*_INSTALL, "--simulate", *names)
    if result.returncode:
        return " ".join(result.stderr.removeprefix("E: ").split()).rstrip(".") or "apt-get failed"
    changed = re.findall(r"^(?:Inst|Remv) (\S+) \[", result.stdout, re.MULTILINE)
    return f"it would replace the installed {', '.join(changed)}" if changed else ""
