"""With three real servers, losing the first locks out neither the laptop, CI, the SDK nor root on another server."""

import json
import os
import signal
import subprocess

import pytest

from nomadpy import sdk
from nomadpy.api_client import contexts
from nomadpy.demo.client import ApiError
from nomadpy.pki.admin_proof import proof_path
from tests.support.network_namespaces import own_host
from tests.support.upgrade.joined_cluster import hosts
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow]


def test_everyone_keeps_access_after_the_first_host_goes_silent(tmp_path):
    with own_host(), hosts("127.0.37") as add:
        first, second, third = map(add, ("h1", "h2", "h3"))
        first.set_up("init", "-server")
        first.cli("context", "save", "-use", "prod")
        first.api.put("/v1/operator/autopilot/configuration", {"ServerStabilizationTime": "1s"})
        for host in (second, third):
            host.join(first, "server")
        health = "/v1/operator/autopilot/health"
        wait(lambda: first.api.get(health)["FailureTolerance"] == 1, "three voters")
        (tmp_path / "shared").write_text(first.run("context", "share", "-role=deployer", "ci"))
        check_admin_proofs(second)

        with sdk.Client() as client:
            assert list(client.jobs()) == []
            rules = f"add table ip lost; add chain ip lost input {{ type filter hook input priority 0; ip daddr {first.address} drop; ip saddr {first.address} drop; }}"
            subprocess.run(["nft", rules], check=True)
            os.kill(int((first.data_dir / "agent.lock").read_text()), signal.SIGKILL)
            # This write starts on the open connection to the lost host.
            client.put_variable("sdk", {"a": "b"})
        assert "sdk" in second.run("var", "list")

        ci = {"NOMADPY_CONFIG_DIR": str(tmp_path / "ci")}
        second.run("context", "import", "-use", tmp_path / "shared", **ci)
        second.run("var", "put", "ci", "a=b", **ci)

        admin = ("context", "admin", "-config-dir", third.config_dir, "rescue")
        printed = third.run(*admin, SUDO_USER="ann")
        assert "add -replace" in third.run(*admin, status=1)
        audit = (third.data_dir / "audit/audit.log").read_text()
        events = [json.loads(line)["payload"] for line in audit.splitlines()]
        [auth] = [event["auth"] for event in events if event["stage"] == "AdminAccessGranted"]
        assert auth["name"] == "ann on h3 (context admin)"
        assert auth["accessor_id"] in printed
        assert contexts.get_context("rescue").token not in audit + printed + third.log()
        third.run(*printed.splitlines()[0].partition("run: nomadpy ")[2].split())
        third.run("acl", "token", "list", "-context=rescue", status=1)


def check_admin_proofs(host):
    """A token needs a proof, which works once, and an audit log that can be written."""

    def request():
        return host.api.put("/v1/agent/admin-token", {"Proof": "secret", "User": "ann"})

    proof, blocker = proof_path(host.data_dir / "server", "secret"), host.data_dir / "audit"
    before = len(host.api.get("/v1/acl/tokens"))
    proof.touch()
    saved = blocker.rename(blocker.with_name("saved"))
    blocker.touch()
    with pytest.raises(ApiError, match="audit log"):
        request()
    blocker.unlink()
    saved.rename(blocker)
    proof.touch()
    assert request()["Type"] == "management"
    with pytest.raises(ApiError, match="Permission denied"):
        request()
    assert len(host.api.get("/v1/acl/tokens")) == before + 1
