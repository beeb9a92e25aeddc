"""Replacing in job files and templates, where RE2's Python binding and Go's regexp differ."""

import pytest

from nomadpy.hcl.functions.text import _regex_replace
from nomadpy.jobspec.template.functions.text import regex_replace_all


@pytest.mark.parametrize(
    ("value", "pattern", "new", "result"),
    [
        ("abc", "$", "X", "abcX"),
        ("abc", "(.*)", "<$1>", "<abc>"),
        ("abc", "b*", "X", "XaXcX"),
        ("abc", "", "X", "XaXbXcX"),
        ("", "", "X", "X"),
        ("web/", "/*$", "/", "web/"),
    ],
)
def test_an_empty_match_right_after_a_match_is_not_replaced(
    value: str, pattern: str, new: str, result: str
) -> None:
    assert _regex_replace(value, pattern, new, limit=100) == result
    assert regex_replace_all(pattern, new, value) == result


@pytest.mark.parametrize("new", ["$²", "$" + "1" * 5000], ids=["superscript", "long"])
def test_invalid_group_reference_expands_to_nothing(new: str) -> None:
    assert _regex_replace("ab", "(a)", new, limit=100) == "b"
    assert regex_replace_all("(a)", new, "ab") == "b"
