"""IDs generated in batches match the standard library's UUIDs for the same bytes."""

import os
import uuid

from nomadpy.runtime.entropy import SystemEntropy


def test_each_id_is_a_uuid_of_sixteen_fresh_random_bytes(monkeypatch):
    drawn = os.urandom(16 * 1024)
    monkeypatch.setattr(os, "urandom", lambda _count: drawn)
    entropy, starts = SystemEntropy(), range(0, len(drawn), 16)
    expected = {str(uuid.UUID(bytes=drawn[at : at + 16], version=4)) for at in starts}
    assert {entropy.uuid() for _ in starts} == expected
