"""The shape of the source tree. The contracts in pyproject.toml say which package may import which."""

import graphlib
import re
from collections import Counter
from pathlib import Path

import grimp

import nomadpy

ROOT = Path(__file__).parents[2]
MAX_MODULES = 22
FLAT_PACKAGES = {
    "nomadpy.api.routes",
    "nomadpy.cli.commands",
    "nomadpy.rpc.methods",
    "nomadpy.state.tables",
}


def assert_acyclic(imports):
    """CycleError lists the modules of a cycle."""
    assert len(list(graphlib.TopologicalSorter(imports).static_order())) > 50


def imports_of(graph):
    return {module: graph.find_modules_directly_imported_by(module) for module in graph.modules}


def test_the_product_has_no_import_cycles(import_graph):
    imports = imports_of(import_graph)
    # A snapshot refers to its schema, whose hooks take snapshots. Only the type checker follows these imports.
    engine = "nomadpy.state.engine"
    imports[f"{engine}.modules"] -= {
        "nomadpy.state.reads",
        f"{engine}.snapshot",
        f"{engine}.transaction",
    }
    assert_acyclic(imports)


def test_the_fault_harness_has_no_import_cycles():
    assert_acyclic(imports_of(grimp.build_graph("jepsen_style", cache_dir=None)))


def test_the_web_ui_has_no_import_cycles():
    pattern = re.compile(r'(?:from |import\()"(\.[^"]*)"')
    assert_acyclic(
        {
            path: {(path.parent / name).resolve() for name in pattern.findall(path.read_text())}
            for path in (ROOT / "nomadpy/ui/src").resolve().rglob("*.ts*")
        }
    )


def test_large_packages_are_grouped_by_subject(import_graph):
    modules = [name for name in import_graph.modules if name.startswith("nomadpy.")]
    packages = {name.rpartition(".")[0] for name in modules}
    sizes = Counter(name.rpartition(".")[0] for name in modules if name not in packages)
    assert {name for name, size in sizes.items() if size > MAX_MODULES} == FLAT_PACKAGES


def test_modules_have_plain_names_outside_of_the_sdk(import_graph):
    marked = re.compile(r"nomadpy(?!\.sdk).*\._[a-z]")
    assert list(filter(marked.match, import_graph.modules)) == []


def test_only_the_clis_core_builds_a_call():
    files = (Path(nomadpy.__file__).parent / "cli").rglob("*.py")
    assert [file.name for file in files if re.search(r"\bCall\(", file.read_text())] == [
        "command.py"
    ]
