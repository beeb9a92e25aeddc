"""A lease below the minimum usually lacks a unit."""

import pytest

from nomadpy.jobspec.canonical.canonicalize import canonicalize
from nomadpy.jobspec.validation.job import warnings


@pytest.mark.parametrize(("lease_ns", "warns"), [(120, True), (0, False), (10 * 10**9, False)])
def test_short_lease_warns(lease_ns, warns):
    group = {"Name": "db", "Disconnect": {"StopOnClientAfter": lease_ns}}
    job = canonicalize({"ID": "db", "TaskGroups": [group]})
    assert any("10s applies" in warning for warning in warnings(job)) == warns
