"""A field changes what the code that uses it passes on. `effects.tsv` selects the fields."""

import pytest

from tests.fields import ledger
from tests.fields.conversions import CONVERSIONS, agent, changed, drivers, jobs  # noqa: F401
from tests.fields.inventory import by_path


@pytest.mark.parametrize("path", ledger.fields_tested_by("fields/test_conversions.py"))
def test_a_field_is_passed_on(path):
    start, block, convert, values = CONVERSIONS[max(filter(path.startswith, CONVERSIONS), key=len)]
    *parents, name = path.removeprefix(f"{start}.").split(".")
    other = changed(block, [*parents, by_path()[path].attribute], values.get(name))
    before = convert(block)
    assert convert(block) == before, "the conversion must be deterministic"
    assert convert(other) != before
