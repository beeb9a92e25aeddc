import sys

import grimp
import pytest

from nomadpy._compat import FormerNames


@pytest.fixture(scope="session")
def import_graph():
    with pytest.MonkeyPatch.context() as patch:
        # An agent in an earlier test leaves `agent` registered as an alias, which has no directory.
        finders = [finder for finder in sys.meta_path if finder is not FormerNames]
        patch.setattr(sys, "meta_path", finders)
        patch.delitem(sys.modules, "agent", raising=False)
        return grimp.build_graph("nomadpy", "agent", include_external_packages=True, cache_dir=None)
