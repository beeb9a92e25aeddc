"""Claim mappings and selectors, compared with an independent implementation."""

from typing import Any

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st

from nomadpy.models.access.auth_method import AuthMethodConfig
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.server.organizations.login.binding import interpolate, matches, selector_error
from nomadpy.server.organizations.login.claims import Claims, map_claims, with_user_info

NAMES = st.sampled_from(["a", "b", "c"])
TEXTS = st.sampled_from(["", "x", "y", "X", "1"])
SCALARS = TEXTS | st.booleans() | st.integers(-3, 1 << 60) | st.floats(-5, 5)


def as_text(value: Any) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    return value if isinstance(value, str) else str(int(value))


@seed(52)
@given(
    claims=st.dictionaries(NAMES, SCALARS),
    groups=st.dictionaries(NAMES, SCALARS | st.lists(SCALARS)),
)
def test_exactly_the_present_claims_are_mapped(
    claims: dict[str, Any], groups: dict[str, Any]
) -> None:
    raw = {**claims, "in": {"groups/all": groups}}
    config = AuthMethodConfig(
        claim_mappings={name: f"my_{name}" for name in "abc"},
        list_claim_mappings={f"/in/groups~1all/{name}": name for name in "abc"},
    )
    lists = {
        name: [t for t in map(as_text, v if isinstance(v, list) else [v]) if t]
        for name, v in groups.items()
    }
    values = {f"my_{name}": as_text(value) for name, value in claims.items()}
    assert map_claims(config, raw) == Claims(values, lists)


def expressions() -> st.SearchStrategy[tuple[str, Any]]:
    """Generate a selector and a function of (values, lists) that returns its expected result."""

    def compare(name: str, text: str, form: str) -> tuple[str, Any]:
        quoted = f'"{text}"'
        return {
            "==": (f"value.{name} == {quoted}", lambda v, _: v.get(name) == text),
            "!=": (f"value.{name} != {quoted}", lambda v, _: v.get(name) != text),
            "in": (f"{quoted} in list.{name}", lambda _, x: text in x.get(name, [])),
            "not in": (f"{quoted} not in list.{name}", lambda _, x: text not in x.get(name, [])),
            "empty": (f"list.{name} is empty", lambda _, x: not x.get(name)),
        }[form]

    def combine(first: Any, other: Any, word: str) -> tuple[str, Any]:
        text = f"({first[0]}) {word} ({other[0]})"
        if word == "and":
            return text, lambda v, x: first[1](v, x) and other[1](v, x)
        return text, lambda v, x: first[1](v, x) or other[1](v, x)

    forms = st.sampled_from(["==", "!=", "in", "not in", "empty"])
    leaves = st.builds(compare, NAMES, TEXTS, forms)
    return st.recursive(
        leaves,
        lambda inner: (
            st.builds(combine, inner, inner, st.sampled_from(["and", "or"]))
            | inner.map(lambda operand: (f"not ({operand[0]})", lambda v, x: not operand[1](v, x)))
        ),
        max_leaves=6,
    )


@seed(54)
@given(
    expression=expressions(),
    values=st.dictionaries(NAMES, TEXTS),
    lists=st.dictionaries(NAMES, st.lists(TEXTS)),
)
def test_selector_matches_exactly_the_described_claims(
    expression: tuple[str, Any], values: dict[str, str], lists: dict[str, list[str]]
) -> None:
    text, expected = expression
    assert matches(text, Claims(values, lists)) == expected(values, lists)
    assert selector_error(text) == ""


def test_invalid_selector_matches_nothing() -> None:
    assert not matches("value.a ==", Claims({"a": ""}))
    assert not matches('other.a != "x"', Claims({"a": ""}))


def test_user_info_cannot_change_the_users_identity() -> None:
    signed = {"iss": "idp", "sub": "alice", "team": "a"}
    user_info = {"iss": "evil", "sub": "root", "team": "b", "email": "a@b"}
    assert with_user_info(signed, user_info) == {
        "iss": "idp",
        "sub": "alice",
        "team": "b",
        "email": "a@b",
    }


def test_names_are_replaced_once_and_unknown_ones_rejected() -> None:
    values = {"value.a": "${value.b}", "value.b": "x"}
    assert interpolate("${value.a}-${ value.b }-$${value.a}", values) == "${value.b}-x-${value.a}"
    with pytest.raises(InvalidRequestError, match=r"available values: value\.a, value\.b"):
        interpolate("${value.c}", values)
