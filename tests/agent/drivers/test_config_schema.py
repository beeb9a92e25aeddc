"""Decoding a task's untyped config from JSON, YAML or HCL into the driver's struct."""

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


class AllFieldTypes(msgspec.Struct, kw_only=True):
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
def test_scalars_are_coerced_to_strings(value: Any, text: str) -> None:
    config = {"many": ["-p", value], "labels": {"a": value}, "blocks": [{"name": value}]}
    if value is not None:
        config |= {"text": value, "maybe": value}
    decoded = decode(config, AllFieldTypes)
    assert decoded.many == ["-p", text]
    assert decoded.labels == {"a": text}
    assert decoded.blocks[0].name == text
    if value is not None:
        assert (decoded.text, decoded.maybe) == (text, text)


def test_strings_are_coerced_to_numbers_and_booleans() -> None:
    decoded = decode(
        {"ports": [{"http": "80"}], "flag": "true", "blocks": {"size": "7"}}, AllFieldTypes
    )
    assert (decoded.ports, decoded.flag, decoded.blocks[0].size) == ({"http": 80}, True, 7)


def test_a_union_field_keeps_the_input_type() -> None:
    assert decode({"wait": 2.5}, AllFieldTypes).wait == 2.5
    assert decode({"wait": "2s"}, AllFieldTypes).wait == "2s"


@pytest.mark.parametrize("value", [[1], {"a": 1}])
def test_lists_and_maps_are_not_coerced_to_strings(value: Any) -> None:
    assert problems({"text": value}, AllFieldTypes)


def test_both_drivers_coerce_args_and_labels_to_strings() -> None:
    assert decode({"command": "sleep", "args": [600]}, RawExecTaskConfig).args == ["600"]
    config = {"image": "box:1", "args": [1, True], "labels": {"tier": 1}, "sysctl": [{"a.b": 1024}]}
    decoded = decode(config, DockerTaskConfig)
    assert (decoded.args, decoded.labels, decoded.sysctl) == (
        ["1", "true"],
        {"tier": "1"},
        {"a.b": "1024"},
    )


@pytest.mark.slow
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
    decoded = decode({"many": values}, AllFieldTypes).many
    assert all(isinstance(value, str) for value in decoded)
    assert [
        float(text) for text, value in zip(decoded, values, strict=True) if type(value) is float
    ] == [value for value in values if type(value) is float]
