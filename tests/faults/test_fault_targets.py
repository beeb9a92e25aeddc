"""Outside dependencies, the groups of a split, and random schedules."""

import itertools
import random
import socket

import dns.message
import msgspec
import pytest

from nomadpy.chaos.random_schedule import draw_schedule, schedule_text
from nomadpy.faults.control import outside_addresses
from nomadpy.faults.injector.traffic import Traffic
from nomadpy.faults.schedule import parse_schedule
from nomadpy.models.faults import StoredFault, groups_text, parse_endpoint, parse_groups
from nomadpy.runtime.errors import InvalidRequestError


def test_random_targets_are_rejected_or_parsed_without_loss():
    source = random.Random(1)
    parts = [*"/+#:.[]-% \né", "web", "0", "::1", ":443", "192.0.2.1"]
    for _ in range(5000):
        text = "".join(source.choices(parts, k=source.randrange(7)))
        if groups := parse_groups(text):
            assert groups_text(groups) == text
        if endpoint := parse_endpoint(text):
            assert endpoint[0].encode("idna").decode() == endpoint[0]


def test_a_fault_of_format_13_is_stored_with_the_fields_of_that_format():
    assert list(msgspec.to_builtins(StoredFault())) == ["Status", "Replica", "NodeIDs"]
    assert " ".join(msgspec.to_builtins(StoredFault())["Status"]) == (
        "Fault Job Amount Replica Caller Duration ID Namespace StartTime EndTime Ended Allocations Effect Errors"
    )


def test_a_dns_fault_on_an_outside_dependency_matches_its_whole_name():
    headers = b"\x45" + bytes(8) + b"\x11" + bytes(18)
    traffic = Traffic(host_name="api.example")
    names = ("API.example", "api.example.search", "api", "api.examples", "my.api.example")
    packets = [headers + dns.message.make_query(name, "A").to_wire() for name in names]
    assert list(map(traffic.has_query, packets)) == [True, True, False, False, False]


@pytest.mark.real_time
async def test_a_name_must_resolve_and_keeps_its_former_addresses(monkeypatch):
    answers = iter([None, "192.0.2.1", None, "192.0.2.2"])

    def lookup(*_):
        if address := next(answers):
            return [(0, 0, 0, "", (address, 0))]
        raise socket.gaierror

    monkeypatch.setattr(socket, "getaddrinfo", lookup)
    monkeypatch.setattr(outside_addresses, "_extra_hosts", lambda *_: set())
    addresses = outside_addresses.OutsideAddresses("pay.example", 443)
    with pytest.raises(InvalidRequestError, match="cannot resolve"):
        await addresses.require(None)
    await addresses.require(None)
    await addresses._resolve()
    await addresses._resolve()
    assert addresses.traffic_of(None).peers == (("192.0.2.1", 443), ("192.0.2.2", 443))


def test_a_drawn_schedule_overlaps_only_compatible_faults_and_replays_from_its_text():
    names = ["cut=a", "reset=a", "cut=b", "kill=c"]

    def conflict(first, second):
        return first[-1] == second[-1]

    for seed in range(50):
        steps = draw_schedule(seed, names, 60.5, conflict)
        assert steps == draw_schedule(seed, names[::-1], 60.5, conflict)
        assert steps != draw_schedule(seed + 1, names, 60.5, conflict)
        assert steps == parse_schedule(schedule_text(steps), names)
        assert max(step.end_s for step in steps) <= 60.5
        overlaps = [(a, b) for a, b in itertools.combinations(steps, 2) if b.start_s < a.end_s]
        assert overlaps
        assert not any(conflict(a.nemesis, b.nemesis) for a, b in overlaps)
