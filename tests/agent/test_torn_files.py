"""Derived files that a power cut has emptied are rebuilt."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from nomadpy.agent.drivers.docker import join
from nomadpy.agent.ingress.haproxy import FILES, Haproxy
from nomadpy.agent.network.leases import remove_empty_leases
from tests.support.agent.container_tasks import make_task


@pytest.mark.needs_root
def test_the_network_helper_is_written_again(tmp_path):
    task = make_task(tmp_path, "true")
    helper = Path(join._write_program(task))
    intact = helper.read_bytes()
    helper.write_bytes(b"")
    assert Path(join._write_program(task)).read_bytes() == intact


def test_the_files_of_haproxy_are_written_again(tmp_path):
    config = SimpleNamespace(text="", files={"site.pem": "key"})
    Haproxy(tmp_path).install(None, config, check=False)
    (tmp_path / FILES / "site.pem").write_text("")
    # The power cut also restarts the agent.
    Haproxy(tmp_path).install(None, config, check=False)
    assert (tmp_path / FILES / "site.pem").read_text() == "key"


def test_only_leases_without_an_owner_are_freed(tmp_path):
    leases = tmp_path / "net"
    leases.mkdir()
    for name, text in {"lock": "", "10.0.0.2": "", "10.0.0.3": "alloc\r\neth0"}.items():
        (leases / name).write_text(text)
    remove_empty_leases({"name": "net", "plugins": [{"ipam": {"dataDir": str(tmp_path)}}]})
    assert {file.name for file in leases.iterdir()} == {"lock", "10.0.0.3"}
