import json
import typing
from collections.abc import Callable
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from nomadpy.api import bodies
from nomadpy.jobspec.parsing.decode import decode, decode_body
from nomadpy.models.base import Wire
from nomadpy.models.jobs.diff import ObjectDiff
from nomadpy.models.jobs.job import Job
from nomadpy.runtime.errors import InvalidRequestError
from tests.support.job_recordings import exchanges


class Register(Wire, frozen=True, kw_only=True):
    job: Job | None = None
    enforce_index: bool = False
    job_modify_index: int = 0


@pytest.mark.parametrize("name", ["empty-body", "not-json", "wrong-type-field"])
def test_unparsable_body_is_rejected_with_nomads_message(name: str) -> None:
    exchange = exchanges("job_errors")[name]
    body = exchange["request"]["body"]
    text = body if isinstance(body, str) else json.dumps(body)
    with pytest.raises(InvalidRequestError) as caught:
        decode_body(text.encode(), Register)
    assert caught.value.message == exchange["response"]["body"]
    assert caught.value.status == exchange["response"]["status"]


def test_keys_match_in_any_case_and_unknown_ones_are_dropped() -> None:
    body = b'{"jOB": {"id": "a", "TASKGROUPS": [{"name": "g", "count": 0}], "Color": 1}, "Enforceindex": true}'
    assert decode_body(body, Register) == {
        "Job": {"ID": "a", "TaskGroups": [{"Name": "g", "Count": 0}]},
        "EnforceIndex": True,
    }


def test_null_is_absent_but_zero_and_empty_are_not() -> None:
    raw = {
        "ID": "",
        "Priority": 0,
        "Meta": None,
        "TaskGroups": [None, {"Count": None}],
        "Datacenters": [],
    }
    assert decode(raw, Job) == {"ID": "", "Priority": 0, "TaskGroups": [{}], "Datacenters": []}


@pytest.mark.parametrize(
    ("value", "ns"), [("1m30s", 90_000_000_000), (5, 5), ("0", 0), ("1.5h", 5_400_000_000_000)]
)
def test_durations_are_nanoseconds_or_go_text(value: Any, ns: int) -> None:
    raw = {"TaskGroups": [{"Tasks": [{"KillTimeout": value}], "ShutdownDelay": value}]}
    group = decode(raw, Job)["TaskGroups"][0]
    assert group["Tasks"][0]["KillTimeout"] == ns
    assert group["ShutdownDelay"] == ns


def test_bytes_are_base64() -> None:
    assert decode({"Payload": "aGVsbG8="}, Job) == {"Payload": b"hello"}
    for text in ("%%%", "é"):
        with pytest.raises(InvalidRequestError, match=r"illegal base64 data in Job\.Job\.Payload"):
            decode({"Payload": text}, Job, path="Job")


def test_free_form_maps_are_unchanged() -> None:
    config = {"args": [1, None, {"Deep": {"x": 1.5}}], "Image": "busybox", "none": None}
    raw = {"TaskGroups": [{"Tasks": [{"Config": config}]}]}
    assert decode(raw, Job)["TaskGroups"][0]["Tasks"][0]["Config"] == config


@pytest.mark.parametrize(
    ("raw", "text"),
    [
        ([], "json: cannot unmarshal array into Go value of type api.Job"),
        (
            {"TaskGroups": {}},
            "json: cannot unmarshal object into Go struct field Job.TaskGroups of type []*api.TaskGroup",
        ),
        (
            {"TaskGroups": [{"Count": 1.5}]},
            "json: cannot unmarshal number 1.5 into Go struct field TaskGroup.TaskGroups.Count of type int",
        ),
        (
            {"TaskGroups": [{"Count": True}]},
            "json: cannot unmarshal bool into Go struct field TaskGroup.TaskGroups.Count of type int",
        ),
        (
            {"Meta": {"a": 1}},
            "json: cannot unmarshal number into Go struct field Job.Meta of type string",
        ),
        (
            {"Meta": []},
            "json: cannot unmarshal array into Go struct field Job.Meta of type map[string]string",
        ),
        (
            {"AllAtOnce": "yes"},
            "json: cannot unmarshal string into Go struct field Job.AllAtOnce of type bool",
        ),
        (
            {"Priority": 1 << 70},
            f"json: cannot unmarshal number {1 << 70} into Go struct field Job.Priority of type int",
        ),
        (
            {"Update": {"Stagger": "10 parsecs"}},
            'UpdateStrategy.Update.Stagger: time: unknown unit " parsecs" in duration "10 parsecs"',
        ),
    ],
)
def test_type_error_names_the_field(raw: Any, text: str) -> None:
    with pytest.raises(InvalidRequestError) as caught:
        decode(raw, Job)
    assert caught.value.message == text


@pytest.mark.parametrize(
    "body",
    [
        b"[" * 100_000,
        b'{"Job":' * 50_000,
        b'{"Job":{"TaskGroups":[{"Tasks":[{"Config":{"a":' + b"[" * 400 + b"]" * 400 + b"}}]}]}}",
    ],
    ids=["open", "objects", "config"],
)
def test_nesting_too_deep_is_rejected_and_not_a_crash(body: bytes) -> None:
    with pytest.raises(InvalidRequestError):
        decode_body(body, Register)


def test_recursive_structs_can_be_decoded() -> None:
    raw = {"name": "a", "objects": [{"name": "b", "objects": [{"name": "c"}]}]}
    assert decode(raw, ObjectDiff)["Objects"][0]["Objects"] == [{"Name": "c"}]


@pytest.mark.parametrize(
    ("body", "text"),
    [
        (b"{", "unexpected EOF"),
        (b'{"a" 1}', "invalid character '1' after object key"),
        (b'{"a":1 "b"}', "invalid character '\"' after object key:value pair"),
        (b"[1 2]", "invalid character '2' after array element"),
        (b"{} {}", "invalid character '{' after top-level value"),
        (b"[1,]", "invalid character ']' looking for beginning of value"),
        (b"[tru]", "invalid character ']' in literal true (expecting 'e')"),
        (b"[01]", "invalid character '1' after array element"),
        (b"[-]", "invalid character ']' in numeric literal"),
        (b'["\\x"]', "invalid character 'x' in string escape code"),
        (b'["\n"]', "invalid character '\\n' in string literal"),
        (b'["\\u12g4"]', "invalid character 'g' in \\u hexadecimal character escape"),
    ],
)
def test_broken_json_reports_which_character_is_wrong(body: bytes, text: str) -> None:
    with pytest.raises(InvalidRequestError) as caught:
        decode_body(body, Register)
    assert caught.value.message == text


@given(st.text(alphabet='{}[]:,"\\u0123456789abcdeftrulns.-+E \n', max_size=40))
def test_any_text_is_read_or_rejected_with_400(text: str) -> None:
    error = error_from(lambda: decode_body(text.encode(), Register))
    if error is not None:
        assert error.status == 400
        assert error.message


def error_from(call: Callable[[], object]) -> InvalidRequestError | None:
    try:
        call()
    except InvalidRequestError as refused:
        return refused
    return None


JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False) | st.text(max_size=5),
    lambda inner: (
        st.lists(inner, max_size=3)
        | st.dictionaries(st.sampled_from(Job.__struct_encode_fields__), inner, max_size=4)
    ),
    max_leaves=8,
)


@pytest.mark.slow
@given(JSON)
def test_decoding_any_json_produces_plain_values_or_a_400(raw: Any) -> None:
    error = error_from(lambda: decode(raw, Job))
    if error is not None:
        assert error.status == 400
    else:
        msgspec.msgpack.encode(decode(raw, Job))


def structs_in(hint, seen):
    if isinstance(hint, type) and issubclass(hint, msgspec.Struct):
        if hint in seen:
            return seen
        seen.add(hint)
        inner = typing.get_type_hints(hint).values()
    else:
        inner = typing.get_args(hint)
    for inner_hint in inner:
        structs_in(inner_hint, seen)
    return seen


def test_every_struct_in_a_request_body_can_be_decoded():
    # A nested struct's decoder is built on first use, so an unsupported field type would fail only in a request.
    structs = set()
    for kind in vars(bodies).values():
        structs_in(kind, structs)
    assert len(structs) > 50
    for kind in structs:
        assert decode({}, kind) == {}
