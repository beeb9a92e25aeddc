"""Check a page's accessibility with axe, and its layout on a phone."""

import os
from pathlib import Path

from playwright.sync_api import expect

AXE = Path(__file__).parents[3] / "nomadpy/ui/node_modules/axe-core/axe.min.js"


def serious_problems(page):
    """Return the violations that keep people from using the page, in both themes. Only contrast differs between them."""
    page.evaluate(AXE.read_text(encoding="utf-8"))
    problems = []
    for scheme, rules in (("dark", {"runOnly": ["color-contrast"]}), ("light", {})):
        page.emulate_media(color_scheme=scheme)
        results = page.evaluate(
            "more => axe.run(document, {resultTypes: ['violations'], ...more})", rules
        )
        problems += [
            f"{scheme} {violation['id']}: {node['html'][:200]} {node['failureSummary'][:300]}"
            for violation in results["violations"]
            if violation["impact"] in ("serious", "critical")
            for node in violation["nodes"]
        ]
    return problems


def check_appearance(page, name, *, allow_problems=False):
    """Check a page in its current state. If NOMADPY_SCREENSHOTS names a directory, also save it there in both themes and widths.

    allow_problems: parts of the page may fail to load, as they do during an outage.
    """
    expect(page.locator(".loading")).to_have_count(0)
    desktop = page.viewport_size
    for device, size in (("phone", {"width": 360, "height": 700}), ("desktop", desktop)):
        page.set_viewport_size(size)
        if directory := os.environ.get("NOMADPY_SCREENSHOTS"):
            for theme in ("dark", "light"):
                page.emulate_media(color_scheme=theme)
                page.screenshot(path=f"{directory}/{name}-{device}-{theme}.png", full_page=True)
        assert page.evaluate("document.documentElement.scrollWidth - innerWidth") <= 0
    assert allow_problems or page.locator(".problem").all_inner_texts() == []
    problems = serious_problems(page)
    assert not problems, "\n".join(problems)
