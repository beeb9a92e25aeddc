"""The runbooks for a lost quorum, damaged files and a lost server, on a cluster made by `cluster init`."""

import json
import signal

import pytest

from tests.support.lan_hosts import lan
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]


def test_one_survivor_recovers_the_cluster_and_the_lost_hosts_rejoin():
    with lan() as add_host:
        first, second, third = add_host("first", 11), add_host("second", 12), add_host("third", 13)
        first.init("-server")
        token = first.admin_token()

        def voters():
            peers = second.api(token).get("/v1/operator/raft/configuration")["Servers"]
            return [peer["Voter"] for peer in peers]

        for host in (second, third):
            host.join(first, "-node", host.name, role="server")
        wait(lambda: voters() == [True] * 3, "three voters")
        first.api().put("/v1/var/db", {"Path": "db", "Items": {"password": "hunter2"}})
        wait(lambda: second.api(token).get("/v1/var/db", stale="true"), "the write to replicate")
        for host in (first, third, second):
            host.stop(signal.SIGKILL)

        raft = second.data_dir / "server" / "raft"
        peer = {"id": (raft / "server-id").read_text().strip(), "address": f"{second.address}:4647"}
        (raft / "peers.json").write_text(json.dumps([peer]))
        second.start()
        wait(lambda: voters() == [True], "the survivor to lead")

        # The first server's configuration names no other server, so it depends on the token's addresses.
        (second.config_dir / "admin.env").write_text(f"export NOMAD_TOKEN={token}\n")
        for host in (first, third):
            (host.data_dir / "server" / "raft").rename(host.data_dir / "server" / "raft.old")
            host.join(second, role="server")
        wait(lambda: voters() == [True] * 3, "three voters again")
        variable = wait(lambda: first.api().get("/v1/var/db", stale="true"), "the state")
        assert variable["Items"] == {"password": "hunter2"}
