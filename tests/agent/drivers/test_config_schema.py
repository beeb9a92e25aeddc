"""A task's free config map, as JSON, YAML and HCL send it, becomes the driver's typed struct."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from nomadpy.agent.drivers.config_schema import decode, problems
from nomadpy.agent.drivers.docker.policy import DockerTaskConfig
from nomadpy.agent.drivers.raw_exec_config import RawExecTaskConfig


class Inner(msgspec.Struct, kw_only=True):
    name: str = ""
    size: int = 0


class Everything(msgspec.Struct, kw_only=True):
    text: str = ""
    maybe: str | None = None
    many: list[str] = []
    labels: dict[str, str] = {}
    ports: dict[str, int] = {}
    blocks: list[Inner] = []
    flag: bool = False
    wait: str | float = ""


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (8080, "8080"),
        (-1, "-1"),
        (1.5, "1.5"),
        (600.0, "600"),
        (1e21, "1000000000000000000000"),
        (1e-7, "0.0000001"),
        (True, "true"),
        (False, "false"),
        ("0755", "0755"),
        (None, ""),
    ],
)
def test_scalars_become_text_where_text_is_wanted(value: Any, text: str) -> None:
    config = {"many": ["-p", value], "labels": {"a": value}, "blocks": [{"name": value}]}
    if value is not None:
        config |= {"text": value, "maybe": value}
    found = decode(config, Everything)
    assert found.many == ["-p", text]
    assert found.labels == {"a": text}
    assert found.blocks[0].name == text
    if value is not None:
        assert (found.text, found.maybe) == (text, text)


def test_text_becomes_a_number_or_a_flag_where_one_is_wanted() -> None:
    found = decode({"ports": [{"http": "80"}], "flag": "true", "blocks": {"size": "7"}}, Everything)
    assert (found.ports, found.flag, found.blocks[0].size) == ({"http": 80}, True, 7)


def test_a_field_of_two_kinds_keeps_the_kind_that_was_given() -> None:
    assert decode({"wait": 2.5}, Everything).wait == 2.5
    assert decode({"wait": "2s"}, Everything).wait == "2s"


@pytest.mark.parametrize("value", [[1], {"a": 1}])
def test_a_list_or_a_map_is_no_text(value: Any) -> None:
    assert problems({"text": value}, Everything)


def test_numbers_and_flags_in_arguments_and_labels_of_both_drivers_are_text() -> None:
    assert decode({"command": "sleep", "args": [600]}, RawExecTaskConfig).args == ["600"]
    config = {"image": "box:1", "args": [1, True], "labels": {"tier": 1}, "sysctl": [{"a.b": 1024}]}
    found = decode(config, DockerTaskConfig)
    assert (found.args, found.labels, found.sysctl) == (
        ["1", "true"],
        {"tier": "1"},
        {"a.b": "1024"},
    )


@given(
    st.lists(
        st.one_of(
            st.integers(),
            st.booleans(),
            st.text(),
            st.floats(allow_nan=False, allow_infinity=False),
        )
    )
)
def test_every_scalar_is_accepted_as_an_argument(values: list[Any]) -> None:
    found = decode({"many": values}, Everything).many
    assert all(isinstance(one, str) for one in found)
    assert [
        float(text) for text, value in zip(found, values, strict=True) if type(value) is float
    ] == [value for value in values if type(value) is float]
