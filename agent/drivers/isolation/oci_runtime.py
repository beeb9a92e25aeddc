"""Find a working OCI runtime by running a test container."""

import asyncio
import contextlib
import json
import os
import shutil
import tempfile

from nomadpy.agent.drivers.base import DriverError
from nomadpy.agent.drivers.isolation.capabilities import Granted
from nomadpy.agent.drivers.isolation.container_spec import (
    DEFAULT_CHROOT,
    Container,
    Limits,
    bundle_config,
    chroot_binds,
)
from nomadpy.runtime import programs
from nomadpy.runtime.error_text import without_errno

RUNTIMES = ("runc", "crun")
PROBE_TIMEOUT_S = 25.0
PROBE_ATTEMPTS = 3
_NAME = "probe"


class NoRuntimeError(Exception):
    """No OCI runtime works on this host. The message gives the reason for each."""


async def find_runtime(cgroup_parent: str, *, no_pivot: bool = False) -> str:
    """Return the path of the first runtime that can run a trivial container with limits. Raises NoRuntimeError.

    A version check is not enough: crun rejects hybrid cgroup hosts, and any runtime may lack permissions. A probe
    that times out is retried. If every attempt does, this raises a recoverable DriverError instead.
    """
    if os.geteuid() != 0:
        raise NoRuntimeError("the agent is not root")
    reasons, timed_out = [], False
    for name in RUNTIMES:
        path = shutil.which(name)
        if path is None:
            reasons.append(f"{name} is not installed")
            continue
        for _ in range(PROBE_ATTEMPTS):
            try:
                output = await _try_runtime(path, cgroup_parent, no_pivot=no_pivot)
            except TimeoutError:
                continue
            if not output:
                return path
            reasons.append(f"{name} cannot run a container: {output}")
            break
        else:
            timed_out = True
            reasons.append(
                f"{name} did not run a test container within {PROBE_TIMEOUT_S:g} s"
                f" in {PROBE_ATTEMPTS} attempts (check the host's load)"
            )
    if timed_out:
        raise DriverError("; ".join(reasons), recoverable=True)
    raise NoRuntimeError("; ".join(reasons))


async def _try_runtime(path: str, cgroup_parent: str, *, no_pivot: bool) -> str:
    """Run `true` in a container; "" when that works. Raises TimeoutError."""
    bundle_dir = await asyncio.to_thread(tempfile.mkdtemp, prefix="nomadpy-probe-")
    common = (path, "--root", f"{bundle_dir}/state")
    pivot = ("--no-pivot",) if no_pivot else ()
    succeeded = False
    try:
        await asyncio.to_thread(_write_bundle, bundle_dir, cgroup_parent)
        try:
            output = await _output_of(*common, "run", *pivot, "--bundle", bundle_dir, _NAME)
            succeeded = not output
            return output
        finally:
            if not succeeded:
                with contextlib.suppress(TimeoutError):
                    await _output_of(*common, "delete", "--force", _NAME)
    except TimeoutError:
        raise
    except OSError as error:
        return without_errno(error)
    finally:
        await asyncio.to_thread(shutil.rmtree, bundle_dir, ignore_errors=True)


def _write_bundle(bundle_dir: str, cgroup_parent: str) -> None:
    root = f"{bundle_dir}/root"
    os.mkdir(root)
    container = Container(
        args=[os.path.realpath(shutil.which("true") or "/bin/true")],
        capabilities=Granted(kept=[], added=[]),
        root=root,
        binds=chroot_binds({**DEFAULT_CHROOT, "/nix/store": "/nix/store"}),
        cgroup=f"/{cgroup_parent.strip('/')}/{os.path.basename(bundle_dir)}",
        limits=Limits(memory_mb=64, cpu_shares=100, pids=32),
    )
    with open(f"{bundle_dir}/config.json", "w", encoding="utf-8") as file:
        json.dump(bundle_config(container), file)


async def _output_of(*command: str) -> str:
    """Run a command and return its error, or "" on success. Raises TimeoutError."""
    done = await programs.run_async(command, PROBE_TIMEOUT_S, cwd="/")
    return (done.stderr.strip()[-500:] or f"status {done.returncode}") if done.returncode else ""
