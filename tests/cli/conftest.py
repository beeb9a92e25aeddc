"""Isolate the tests from the developer's environment variables."""

import os

import pytest


@pytest.fixture(autouse=True)
def _clean_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in list(os.environ):
        if name.startswith(("NOMAD_", "NOMADPY_")) and name != "NOMADPY_CONFIG_DIR":
            monkeypatch.delenv(name)
