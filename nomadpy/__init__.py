"""nomadpy: a distributed orchestrator that is compatible with Nomad's API."""

# mypy knows the name; importing typing itself would cost half a megabyte in every task supervisor.
TYPE_CHECKING = False

NOMAD_COMPATIBLE = "2.0.0"
"""The Nomad version whose API is served. Nomad's tools and job constraints read it wherever they expect a version."""

if TYPE_CHECKING:
    __version__: str
else:

    def __getattr__(name):
        """Look up `__version__` on first use: most commands and helper processes never need it."""
        if name != "__version__":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from nomadpy.version import running_version

        return globals().setdefault(name, running_version())
