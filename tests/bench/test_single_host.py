"""Setup of the one-host cluster that `year` and `full_host` use."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from bench import single_host


def test_cluster_init_is_resumed_until_it_succeeds(monkeypatch):
    cli = Mock(side_effect=[RuntimeError("not ready"), None])
    monkeypatch.setattr(single_host, "cli", cli)
    single_host._init(Path("node"))
    assert cli.call_count == 2


def test_the_error_of_the_last_attempt_is_raised(monkeypatch):
    monkeypatch.setattr(single_host, "cli", Mock(side_effect=RuntimeError("not ready")))
    with pytest.raises(RuntimeError, match="not ready"):
        single_host._init(Path("node"))
