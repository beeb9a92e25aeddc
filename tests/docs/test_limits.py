"""The limits page has the code's numbers.

Each line of limits.tsv has a constant, the start of its row on the page, and the words around its number, which is `#`.
"""

import importlib
import re
from pathlib import Path

import pytest

from tests.support.docs.doc_blocks import ROOT

PAGE = (ROOT / "docs/reference/limits.md").read_text().partition("## Numeric limits")[2]
ROWS = re.findall(r"(?m)^\| (.*?) \| (.*) \|$", re.sub(r"`|\[|\]\(.*?\)", "", PAGE))
CHECKED = [
    line.split("\t") for line in Path(__file__).with_name("limits.tsv").read_text().splitlines()
]
UNITS = {None: 1, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30}


@pytest.mark.parametrize(("constant", "item", "wording"), CHECKED)
def test_a_limit_on_the_page_is_the_one_in_the_code(constant, item, wording):
    module, _, name = constant.rpartition(".")
    text = next(limit for title, limit in ROWS if title.startswith(item))
    number, unit = re.search(wording.replace("#", r"(\d+(?:,\d{3})*)(?: (.iB))?"), text).groups()
    stated = int(number.replace(",", "")) * UNITS[unit]
    assert stated == getattr(importlib.import_module(f"nomadpy.{module}"), name)
