"""The default drill's step for service faults: a power cut leaves none behind."""

import pytest

from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

RULES = "for ns in /run/nomadpy/network/*/netns; do nsenter --net=$ns iptables-save; done"


def test_a_power_cut_during_faults_leaves_nothing_behind(default):
    with default.step("cut the power during two faults", outage=True):
        (host,) = default.hosts_of("db")
        for kind in ("reset", "freeze"):
            default.nomadpy(f"operator fault -for 30s {kind}=notes-db")
        ids = [fault["ID"] for fault in default.get("/v1/faults")]
        assert len(ids) == 2
        assert "nomadpy-fault" in host.run(RULES)
        host.power_off()
        host.power_on()
        wait(lambda: default.get("/v1/faults") == [], "the faults to end")
        default.wait_until_working()
        assert "nomadpy-fault" not in host.run(RULES)
        assert not host.pids("nomadpy.faults.injector.alloc_network")
        assert all(default.get(f"/v1/fault/{fault_id}")["Errors"] for fault_id in ids)
