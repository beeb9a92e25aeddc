"""What the tables in tests/agent/reach/ share: the hardened settings of the manual, and the options of a schema."""

import typing

import msgspec

from nomadpy.config.cluster_defaults import render
from nomadpy.config.load import load_text
from nomadpy.config.model import Config


def hardened() -> Config:
    """The default configuration, without the host's network."""
    allowed = render({"plugin.docker.config.allowed_modes.network": []})
    return load_text(
        f'plugin "exec" {{}}\n{allowed}', flags={"client": True, "data_dir": "/var/lib/nomadpy"}
    )


def options_of(schema: type[msgspec.Struct]) -> set[str]:
    """The names of a struct's fields; those of nested blocks are dotted."""
    names = set()
    for name, kind in typing.get_type_hints(schema).items():
        kinds = (kind, *typing.get_args(kind))
        blocks = [
            kind for kind in kinds if isinstance(kind, type) and issubclass(kind, msgspec.Struct)
        ]
        names |= {f"{name}.{inner}" for block in blocks for inner in options_of(block)} or {name}
    return names


def assert_covered(options: set[str], rows: set[str]) -> None:
    assert not options - rows, (
        f"Decide what {sorted(options - rows)} lets an ordinary namespace token reach on the host or"
        " in another namespace, guard it, and add a row to the table in this file"
    )
    assert not rows - options, f"rows for options that do not exist: {sorted(rows - options)}"
