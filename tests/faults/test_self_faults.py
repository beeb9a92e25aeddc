"""Which faults a node allows, how they are written, and how a server lists them."""

import asyncio
import contextlib
import math
import struct

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nomadpy.cli.commands.node.faults import FORMS, Wanted, parse_fault
from nomadpy.config.load import load_text
from nomadpy.faults.control.active_faults import MAX_FAULTS, SILENT_S, ActiveFaults
from nomadpy.faults.control.handlers import refusal
from nomadpy.faults.injector.iptables_rules import link_of
from nomadpy.faults.injector.packet_queue import packet_number
from nomadpy.faults.injector.process import EFFECTS
from nomadpy.models.calls import FaultReport, FaultStart
from nomadpy.models.faults import KILL_TASK, KINDS, NodeFault
from nomadpy.runtime.errors import DeadlineError, InvalidRequestError, NotFoundError
from nomadpy.server.applications.faults.amounts import parse_amount

ALLOWED = 'chaos { enabled = true targets = ["n1", "job/web", "job/db@prod"] }'


@pytest.mark.parametrize(
    ("text", "request_", "reason"),
    [
        ("", FaultStart(fault="pause-agent"), "set chaos { enabled = true }"),
        ('chaos { targets = ["n1"] }', FaultStart(fault="pause-agent"), "set chaos"),
        ("chaos { enabled = true }", FaultStart(fault="kill-agent"), '"n1" is not among'),
        (ALLOWED, FaultStart(fault="kill-agent"), ""),
        (ALLOWED, FaultStart(fault="kill-task", job="web", namespace="default"), ""),
        (ALLOWED, FaultStart(fault="kill-task", job="db", namespace="prod"), ""),
        (ALLOWED, FaultStart(fault="kill-task", job="web", namespace="prod"), '"job/web@prod"'),
        (ALLOWED, FaultStart(fault="kill-task", job="db"), '"job/db" is not among the targets'),
    ],
)
def test_node_allows_only_configured_targets(text: str, request_: FaultStart, reason: str) -> None:
    config = load_text(f'data_dir = "/tmp/x"\nserver {{ enabled = true }}\n{text}')
    rejection = refusal(config, "n1", request_)
    assert reason in rejection
    assert bool(rejection) == bool(reason)


def test_every_fault_has_an_effect_and_a_parsable_syntax() -> None:
    forms = [parse_fault(form) for form in FORMS.replace(" or ", ", ").split(", ")]
    assert {form and form.kind for form in forms} == set(KINDS) == {*EFFECTS, KILL_TASK}
    amounts = [parse_amount(form.kind, form.amount) for form in forms if form and form.amount]
    assert amounts == [0.2, 0.3, -30, 512 << 20, 2]


def test_a_missing_node_is_the_leader_and_an_empty_one_is_an_error() -> None:
    assert parse_fault("packet-slow=200ms") == Wanted("packet-slow", "200ms", "")
    assert parse_fault("packet-slow=200ms:") is None
    assert parse_fault("partition=") is None


@pytest.mark.parametrize(
    "written",
    "packet-slow=200 packet-slow=-1s packet-loss=0.3 packet-loss=nan% packet-loss=101% clock-skew=0s clock-skew=2h "
    "memory-pressure=512 cpu-pressure=1.5 cpu-pressure= partition=1".split(),
)
def test_an_unclear_or_excessive_amount_is_rejected(written: str) -> None:
    kind, amount = written.split("=")
    with pytest.raises(InvalidRequestError, match=kind):
        parse_amount(kind, amount)


@settings(derandomize=True, deadline=None)
@given(st.sampled_from(sorted(KINDS)), st.text("0123456789.-+e%smhMiB:= ²") | st.text())
def test_any_text_is_a_finite_amount_or_is_rejected(kind: str, text: str) -> None:
    fault = parse_fault(f"{kind}={text}")
    with contextlib.suppress(InvalidRequestError):
        assert math.isfinite(parse_amount(kind, fault.amount if fault else text))


@settings(derandomize=True, deadline=None)
@given(st.binary(max_size=40), st.binary(max_size=40))
def test_packet_id_is_found_after_other_attributes(other: bytes, noise: bytes) -> None:
    head = struct.pack("=IHHII4x", 0, 0x300, 0, 0, 0)
    before = struct.pack("=HH", 4 + len(other), 9) + other + bytes(-len(other) % 4)
    assert packet_number(head + before + struct.pack("=HH", 11, 1) + (77).to_bytes(4) + noise) == 77
    assert (packet_number(head + noise) or 0) < 1 << 32


def test_network_fault_targets_the_node_interface_or_loopback_address() -> None:
    interfaces = {"lo": ["127.0.0.1"], "eth1:0": ["192.0.2.7"]}
    assert link_of(["203.0.113.1", "192.0.2.7"], 4646, interfaces).interface == "eth1"
    assert link_of(["127.0.1.4"], 4646, interfaces).interface == ""
    for address, reason in (("127.0.0.1", "share"), ("203.0.113.1", "no network interface")):
        with pytest.raises(InvalidRequestError, match=reason):
            link_of([address], 4646, interfaces)


def report(fault_id: str, *, finished: bool = False) -> FaultReport:
    return FaultReport(fault=NodeFault(id=fault_id, node="n1", fault="partition"), ended=finished)


async def test_stop_returns_after_the_node_undoes_the_fault() -> None:
    board = ActiveFaults()
    assert not board.hear(report("a"))
    stopping = asyncio.create_task(board.stop("a"))
    await asyncio.sleep(1)
    assert board.hear(report("a"))
    assert not board.hear(report("b"))
    assert not stopping.done()
    board.hear(report("a", finished=True))
    assert (await stopping).id == "a"
    board.hear(report("a"))  # a stale report
    assert [fault.id for fault in board.running()] == ["b"]


async def test_stopping_an_unresponsive_fault_fails() -> None:
    board = ActiveFaults()
    board.hear(report("a"))
    with pytest.raises(DeadlineError, match="n1 did not confirm"):
        await board.stop("a")
    with pytest.raises(NotFoundError):
        await board.stop("a")


async def test_the_list_is_limited_and_silent_faults_leave_it() -> None:
    board = ActiveFaults()
    for number in range(MAX_FAULTS):
        board.hear(report(str(number)))
    with pytest.raises(InvalidRequestError, match="at most"):
        board.hear(report("more"))
    await asyncio.sleep(SILENT_S + 1)
    assert board.running() == []


@pytest.mark.parametrize(
    ("text", "is_allowed"),
    [("", True), ("chaos { enabled = false }", False), ('chaos { targets = ["n2"] }', False)],
)
def test_a_hosts_configuration_overrides_the_cluster_setting(text: str, is_allowed: bool) -> None:
    config = load_text(f'data_dir = "/tmp/x"\nserver {{ enabled = true }}\n{text}')
    rejection = refusal(config, "n1", FaultStart(fault="partition"), cluster_allows=True)
    assert (not rejection) == is_allowed
