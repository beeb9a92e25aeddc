import grimp
import pytest


@pytest.fixture(scope="session")
def import_graph():
    return grimp.build_graph("nomadpy", "agent", include_external_packages=True, cache_dir=None)
