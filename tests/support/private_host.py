"""Give a helper process its own mounts and network, with the shared mount propagation of a systemd host."""

import contextlib
import subprocess
import tempfile
from pathlib import Path

from nomadpy.agent.alloc_dir import mounts
from nomadpy.runtime import libc


@contextlib.contextmanager
def private_host():
    """Yield a scratch directory. The process never returns to its former namespaces, so do not call this in pytest's."""
    libc.unshare(libc.CLONE_NEWNS | libc.CLONE_NEWNET)
    root = Path(tempfile.mkdtemp(prefix="host-"))
    script = f"""
        mount --make-rprivate /; mount --make-rshared /; ip link set lo up; mkdir -p /var/lib/cni
        for path in /run /var/lib/cni {root}; do mount -t tmpfs -o mode=755 tmpfs $path; done
    """
    subprocess.run(["sh", "-ec", script], check=True)
    try:
        yield root
    finally:
        mounts.unmount_binds(str(root))
        root.rmdir()
