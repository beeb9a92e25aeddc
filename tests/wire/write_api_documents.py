"""Write docs/openapi.json, and the table of our own routes in docs/reference/api.md: `./run apidocs`."""

import json
from pathlib import Path

from tests.support.wire.openapi import needs_of, openapi
from tests.support.wire.route_table import read_routes

ROOT = Path(__file__).parent.parent.parent
OPENAPI = ROOT / "docs" / "openapi.json"
PAGE = ROOT / "docs/reference/api.md"
BEGIN = "| Method | Path | Needs | What it does |\n|---|---|---|---|\n"


def openapi_text() -> str:
    """Format the document for the repository, with one line per operation, parameter and struct."""
    document = openapi()
    parts = {"paths": document.pop("paths"), "components": document.pop("components")}
    head = json.dumps(document, indent=1).removesuffix("\n}")
    for name, part in parts.items():
        groups = ",\n".join(
            f"  {json.dumps(section)}: {_lines(group)}" for section, group in part.items()
        )
        head += f',\n "{name}": {{\n{groups}\n }}'
    return head + "\n}\n"


def _lines(group: dict[str, object]) -> str:
    inside = ",\n".join(
        f"   {json.dumps(section)}: {json.dumps(value)}" for section, value in group.items()
    )
    return f"{{\n{inside}\n  }}"


def page_text(before: str) -> str:
    """Return the page with its table regenerated."""
    head, begin, _ = before.partition(BEGIN)
    assert begin, f"{PAGE} has lost its table"
    rows = [
        f"| {', '.join(facts.methods)} | `{facts.path}` | {needs_of(facts.methods[0], facts.path)} | {facts.what} |\n"
        for facts in read_routes()
        if facts.edition == "own"
    ]
    return head + begin + "".join(rows)


if __name__ == "__main__":
    OPENAPI.write_text(openapi_text(), encoding="utf-8")
    PAGE.write_text(page_text(PAGE.read_text(encoding="utf-8")), encoding="utf-8")
