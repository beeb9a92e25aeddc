"""Check a page's accessibility with axe."""

from pathlib import Path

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
