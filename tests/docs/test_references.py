"""The generated reference pages match the code."""

from pathlib import Path

import pytest

from tests.docs.references import PAGES
from tests.support.docs.doc_blocks import name_of


@pytest.mark.parametrize("page", PAGES, ids=name_of)
def test_reference_pages_are_up_to_date(page: Path) -> None:
    assert page.read_text(encoding="utf-8") == PAGES[page](), "out of date: run ./run apidocs"
