"""Text from users, jobs and packets cannot widen a service fault."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nomadpy.api_client.faults import parse
from nomadpy.faults.injector.traffic import Traffic, query_labels, rules_for

IPV4_UDP = b"\x45" + bytes(8) + b"\x11" + bytes(30)
IPV6_UDP = b"\x60" + bytes(5) + b"\x11" + bytes(53)


@pytest.mark.parametrize("text", ["cut=", "cut=/db", "cut=web/", "cut=db#", "slow=1s:", "slow=db"])
def test_an_empty_part_is_an_error(text):
    assert parse(text, 1) is None


@given(st.text("ab/#:="))
def test_a_target_is_shown_as_it_was_written(target):
    spec = parse(f"cut={target}", 1)
    assert spec is None or spec.target == target


@given(st.sampled_from([b"", IPV4_UDP, IPV6_UDP]), st.binary())
def test_any_packet_can_be_parsed(headers, rest):
    assert sum(map(len, query_labels(headers + rest))) <= len(rest)


@pytest.mark.parametrize("headers", [IPV4_UDP, IPV6_UDP])
def test_only_the_services_names_are_selected(headers):
    def is_selected(name):
        question = b"".join(bytes([len(label)]) + label for label in name.split(b"."))
        return Traffic(names=("my-db",)).has_query(headers + question + b"\0\0\1\0\1")

    assert all(map(is_selected, [b"MY_DB", b"my-db.shop.a.virtual.nomad", b"1.my-db.alloc.nomad"]))
    assert not any(map(is_selected, [b"my-db2", b"web.my-db.a.virtual.nomad"]))


def test_a_jobs_text_never_becomes_part_of_a_rule():
    traffic = Traffic(peers=(("fe80::1%a\n-F", 0), ("db.test", 80), ("::/0", 0)))
    (rule,) = rules_for("slow", traffic, 1, 6)["mangle"]
    assert rule.startswith("OUTPUT -d fe80::1 ")
    assert "\n" not in rule
