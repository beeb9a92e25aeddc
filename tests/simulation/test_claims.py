"""Concurrent claims on host ports and subnets under faults. Replay a seed with `./run sim --claims --subnets --seeds SEED --log debug`."""

from dataclasses import replace

import pytest

from nomadpy.feature_state.network import node_subnets, virtual_addresses
from nomadpy.feature_state.network.schema import VIRTUAL_ADDRESSES
from nomadpy.feature_state.registry import SCHEMA
from nomadpy.models.network.policy import VirtualAddress
from nomadpy.simulator.scenario import run_seed
from nomadpy.state.tables import port_claims, proxies
from tests.support import selection


@pytest.mark.slow
@pytest.mark.seeded
@pytest.mark.parametrize("seed", selection.seeds(60 if selection.LONG else 1, failed=()))
def test_no_two_jobs_ever_hold_one_port_or_host_name(seed):
    verdict = run_seed(seed, claims=True, trouble_s=20.0)
    assert not verdict.violation, verdict.faults


def test_control_a_check_at_admission_alone_is_caught(monkeypatch):
    monkeypatch.setattr(port_claims, "enforced_conflicts", proxies.problems)
    assert "both hold" in run_seed(1, claims=True, trouble_s=12.0).violation


@pytest.mark.slow
@pytest.mark.seeded
@pytest.mark.parametrize("seed", selection.seeds(60 if selection.LONG else 1, failed=()))
def test_no_two_hosts_ever_use_one_subnet(seed):
    verdict = run_seed(seed, subnets=True, trouble_s=20.0)
    assert not verdict.violation, verdict.faults


def test_control_reusing_the_subnet_of_a_purged_node_is_caught(monkeypatch):
    def retire_and_release(tx, node_id, is_unused):
        row = node_subnets.node_subnet(tx, node_id)
        node_subnets.retire(tx, node_id, is_unused)
        node_subnets.release(tx, [row.subnet] if row else [])

    monkeypatch.setattr(
        SCHEMA, "hooks", replace(SCHEMA.hooks, on_node_delete=(retire_and_release,))
    )
    assert "10.160." in run_seed(1, subnets=True, trouble_s=8.0).violation


def test_control_assigning_a_virtual_address_that_is_taken_is_caught(monkeypatch):
    def assign_blindly(tx, namespace, name):
        row = VirtualAddress(address=f"10.159.0.{len(name)}", namespace=namespace, name=name)
        tx.put(VIRTUAL_ADDRESSES, row.address, row)
        return row.address

    monkeypatch.setattr(virtual_addresses, "assign", assign_blindly)
    assert "lost its address" in run_seed(1, subnets=True, trouble_s=8.0).violation
