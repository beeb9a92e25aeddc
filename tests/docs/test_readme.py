"""The README's figures and the guide's Compose files match their sources."""

import re

import pytest

from tests.support.docs.doc_blocks import ROOT, blocks_of, prose_of

README = " ".join(prose_of(ROOT / "README.md").split())
BENCHMARKS = (ROOT / "docs/reference/benchmarks.md").read_text(encoding="utf-8")
NUMBER = r"(\d+(?:[,.]\d+)*)"
# Each figure's wording in the README, and its cell in the benchmarks' tables.
FIGURES = {
    "places # allocations per second for one large job": (
        "| Placements per second: one large job | * | # |"
    ),
    "# per second for jobs of": "| Placements per second: 1,000 jobs of * | * | # |",
    "for jobs of # allocations": "| Placements per second: 1,000 jobs of # allocations",
    "holds # allocations": "| `scale million --servers 1` | # allocations",
    "allocations in # GB": "| `scale million --servers 1` | * | * | # GB |",
    "Nomad # is faster": "| Work | Nomad # |",
    "manages # nodes": "| `scale nodes` | * on # nodes |",
}


def figure_in(text: str, template: str) -> str:
    """Return the number at `#` in the first match. `*` matches any text within a table cell."""
    pattern = re.escape(template).replace(r"\#", NUMBER).replace(r"\*", r"[^|]*")
    match = re.search(pattern, text)
    assert match, template
    return match[1]


@pytest.mark.parametrize("wording", FIGURES)
def test_a_figure_in_the_readme_is_the_one_in_the_benchmarks(wording: str) -> None:
    assert figure_in(README, wording) == figure_in(BENCHMARKS, FIGURES[wording])


def test_the_readme_compares_no_figure_that_goes_unchecked() -> None:
    section = README.split("## How it compares")[1].split("## ")[0]
    checked = [figure_in(section, wording) for wording in FIGURES]
    assert sorted(re.findall(NUMBER, section)) == sorted(checked)


@pytest.mark.parametrize(
    ("page", "example"),
    [("docs/guide/deploy.md", "shop"), ("docs/guide/postgres.md", "visits")],
)
def test_the_compose_file_on_a_page_is_the_one_that_gets_deployed(page: str, example: str) -> None:
    shown = next(block.text for block in blocks_of(ROOT / page) if block.language == "yaml")
    assert shown == (ROOT / "docs/examples" / example / "compose.yaml").read_text(encoding="utf-8")
