"""The import graph; which package may import which is in the contracts of pyproject.toml."""

from __future__ import annotations

import sys

import grimp
import pytest

from nomadpy.agent.drivers.former_package import _FormerName


def test_no_module_imports_itself_through_others(monkeypatch: pytest.MonkeyPatch) -> None:
    # An agent of an earlier test leaves `agent` as an alias, which has no folder.
    finders = [one for one in sys.meta_path if not isinstance(one, _FormerName)]
    monkeypatch.setattr(sys, "meta_path", finders)
    monkeypatch.delitem(sys.modules, "agent", raising=False)
    graph = grimp.build_graph("nomadpy", "agent", cache_dir=None)
    circles = [
        (module, *chain)
        for module in sorted(graph.modules)
        for imported in sorted(graph.find_modules_directly_imported_by(module))
        if (chain := graph.find_shortest_chain(importer=imported, imported=module))
    ]
    assert circles == []
