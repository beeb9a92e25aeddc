"""On hosts with a real sshd, a context that uses SSH survives the loss of its host, and root can get a new one."""

import json

import pytest
from jepsen_style.lab.lab import running_lab

from nomadpy.demo.client import until
from tests.support.drill.laptop import Laptop

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]


def test_the_laptop_and_ci_reach_the_remaining_servers(tmp_path):
    with running_lab(tmp_path) as lab:
        laptop = Laptop(lab, "project")
        first, second, third = map(laptop.rent_server, ("h1", "h2", "h3"))
        run = laptop.type_in
        laptop.host.run(
            "nft 'add table ip closed; add chain ip closed output { type filter hook output priority 0; tcp dport 4646 reject; }'"
        )
        run(f"nomadpy cluster init -server -ssh root@{first.address}")
        add = f"nomadpy cluster add root@{second.address}"
        assert "Two servers" in run(f"{add} -server -dry-run")
        assert "Two servers" not in run(f"{add} -dry-run")
        assert "Two servers" not in run(f"{add} root@{third.address} -server")
        run("nomadpy context share -role deployer ci >ci.context")

        first.unplug()  # The shared SSH login is still open.
        until(
            lambda: "is unavailable" in run("nomadpy job status || true"),
            seconds=60,
            what="a server with a leader",
        )
        assert "is unavailable" not in run("nomadpy var put laptop a=b")
        run(
            "export NOMADPY_CONFIG_DIR=$PWD/ci; nomadpy context import -use ci.context && nomadpy var put ci a=b"
        )
        assert "about that agent" in run("nomadpy agent-info", fails=True)
        assert "Cannot reach" not in run("nomadpy doctor || true")

        run(f"nomadpy context admin -use -ssh root@{third.address} rescue")
        assert "dev@laptop (context admin)" in run("nomadpy acl token list")
        event = json.loads(third.run("grep AdminAccess /var/lib/nomadpy/audit/audit.log"))
        assert event["payload"]["stage"] == "AdminAccessGranted"
        second.run("nomadpy context admin -use prod && nomadpy acl token list")
        as_nobody = (
            "NOMADPY_CONFIG_DIR=/tmp/nobody runuser -u nobody nomadpy context admin prod 2>&1"
        )
        assert "as root on a server" in second.attempt(as_nobody).stdout
