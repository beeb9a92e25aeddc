"""Mutated code can change nothing outside its scratch directory."""

import json
import shutil
import socket

import pytest

from tests.mutation import sandbox

pytestmark = [
    pytest.mark.real_time,
    pytest.mark.long,
    pytest.mark.failif(not shutil.which("bwrap"), reason="Install bubblewrap."),
]

PROBE = """
import json, os, resource, socket, sys
mounts = [line.split() for line in open("/proc/mounts")]
print(json.dumps({
    "is_root": os.geteuid() == 0,
    "sees_host_file": os.path.exists(sys.argv[1]),
    "reaches_host": socket.socket().connect_ex(("127.0.0.1", int(sys.argv[2]))) == 0,
    "interfaces": [name for _, name in socket.if_nameindex() if name == "lo" or name.startswith("e")],
    "writable": [m[1] for m in mounts if "rw" in m[3].split(",") and not m[1].startswith(("/proc", "/dev/"))],
    "limits": [resource.getrlimit(kind)[1] for kind in (resource.RLIMIT_AS, resource.RLIMIT_NPROC)],
}))
"""


def test_the_sandbox_has_only_a_scratch_directory_and_limits(tmp_path, capfd):
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = str(server.getsockname()[1])
        assert sandbox.run([sandbox.PYTHON, "-c", PROBE, str(tmp_path), port]) == 0
    assert json.loads(capfd.readouterr().out) == {
        "is_root": False,
        "sees_host_file": False,
        "reaches_host": False,
        "interfaces": ["lo"],
        "writable": ["/tmp"],
        "limits": [4 << 30, 512],
    }
