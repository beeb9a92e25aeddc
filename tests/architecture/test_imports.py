"""The import graph; which package may import which is in the contracts of pyproject.toml."""


def test_no_module_imports_itself_through_others(import_graph):
    cycles = [
        (module, *chain)
        for module in sorted(import_graph.modules)
        for imported in sorted(import_graph.find_modules_directly_imported_by(module))
        if (chain := import_graph.find_shortest_chain(importer=imported, imported=module))
    ]
    assert cycles == []
