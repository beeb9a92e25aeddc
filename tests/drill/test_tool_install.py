"""The README's `uv tool install .` gives a CLI that sets up a host over SSH, without the checkout."""

import os
import shutil
import sys
from pathlib import Path

import pytest
from jepsen_style.lab.lab import running_lab

from nomadpy.version import RELEASE
from tests.support.drill.laptop import Laptop
from tests.support.installed_package import repository, run, scratch_directory, uv

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]


@pytest.fixture
def tool():
    """The directory of an installation whose checkout is gone. It needs the package index, so it precedes the lab."""
    with scratch_directory() as directory:
        directory.chmod(0o755)
        checkout = repository(directory)
        places = {"UV_TOOL_DIR": f"{directory}/tools", "UV_TOOL_BIN_DIR": f"{directory}/bin"}
        run(
            uv(),
            "tool",
            "install",
            "--python",
            os.path.realpath(sys.executable),
            ".",
            cwd=checkout,
            **places,
        )
        shutil.rmtree(checkout)
        yield directory


def test_a_tool_installation_sets_up_a_host(tool, tmp_path):
    with running_lab(tmp_path) as lab:
        host = lab.add(
            "laptop", number=2, read_only={str(tool): tool, sys.base_prefix: Path(sys.base_prefix)}
        )
        host.run(f"ln -s {tool}/bin/nomadpy /usr/local/bin; chmod +x /root")
        laptop = Laptop(lab, "project", host)
        server = laptop.rent_server("h1")
        output = laptop.type_in(f"nomadpy cluster init -ssh root@{server.address}")
        assert "web UI" not in output
        assert "ready" in laptop.type_in("nomadpy node status")
        assert RELEASE in server.run("nomadpy version")
        server.run(
            "test -f /opt/nomadpy/current/lib/*/site-packages/nomadpy/ui/dist/docs/index.html"
        )
