"""Fingerprint the kernel, operating system, cgroups, hostname, signals and nomadpy version."""

import platform
import socket
import uuid

from nomadpy import __version__
from nomadpy.agent.drivers.isolation import cgroups
from nomadpy.agent.drivers.supervisor.process import boot_id
from nomadpy.agent.fingerprint.parts import FingerprintConfig, Part, file_text
from nomadpy.models.calls.departures import BOOT_ATTRIBUTE
from nomadpy.runtime import libc

# The signals that runtimes support as a job's kill_signal.
SIGNALS = (
    "SIGABRT SIGALRM SIGBUS SIGCONT SIGFPE SIGHUP SIGILL SIGINT SIGIO SIGIOT SIGKILL SIGNULL SIGPIPE SIGPROF SIGQUIT "
    "SIGSEGV SIGSTOP SIGSYS SIGTERM SIGTRAP SIGTSTP SIGTTIN SIGTTOU SIGUSR1 SIGUSR2 SIGWINCH SIGXCPU SIGXFSZ"
).split()


def fingerprint(config: FingerprintConfig) -> Part:
    """Only reads a few files, so it cannot hang."""
    release = _os_release()
    hostname = socket.gethostname()
    attributes = {
        "kernel.arch": platform.machine(),
        "kernel.landlock": _landlock(),
        "kernel.name": platform.system().lower(),
        "kernel.version": platform.release(),
        "nomad.service_discovery": "true",
        "nomad.version": config.version,
        "nomadpy.version": __version__,
        "os.cgroups.version": cgroups.detect().version,
        "os.name": release.get("ID", ""),
        "os.signals": ",".join(SIGNALS),
        "os.version": _os_version(release),
        "unique.advertise.address": config.http_addr,
        "unique.host_id": _host_id(),
        "unique.hostname": hostname,
        BOOT_ATTRIBUTE: boot_id(),
    }
    return Part(attributes={name: value for name, value in attributes.items() if value})


def _os_release() -> dict[str, str]:
    try:
        return platform.freedesktop_os_release()
    except OSError:
        return {}


def _os_version(release: dict[str, str]) -> str:
    """Include the point release, which Debian stores separately: "12.11"."""
    version = release.get("VERSION_ID", "")
    if release.get("ID") == "debian":
        text = file_text("/etc/debian_version")
        if text.startswith(f"{version}."):
            return text
    return version


def _host_id() -> str:
    """Return the firmware's machine ID, or else the operating system's; "" if neither is readable."""
    for path in ("/sys/class/dmi/id/product_uuid", "/etc/machine-id"):
        try:
            return str(uuid.UUID(file_text(path)))
        except ValueError:
            continue
    return ""


def _landlock() -> str:
    """`v7` for version 7 of the kernel's Landlock interface, "" without it."""
    version = libc.landlock_version()
    return f"v{version}" if version else ""
