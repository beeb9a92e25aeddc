"""How long a command follows a release that the cluster can still revert."""

from unittest import mock

import pytest

from nomadpy.api_client.errors import UsageError
from nomadpy.importers.jobs.stack import JobText
from nomadpy.models.stacks.release import ReleaseFailure, ServiceRollout, StackRelease
from nomadpy.stacks.releases import following
from nomadpy.stacks.releases.monitoring import watch_mode


@pytest.mark.parametrize(
    ("flag", "variable", "is_interactive", "mode"),
    [
        (None, "", False, "until verdict"),
        (None, "", True, "none"),
        (None, "false", False, "none"),
        (True, "false", True, "whole"),
        (False, "true", False, "none"),
    ],
)
def test_a_script_waits_by_default(monkeypatch, flag, variable, is_interactive, mode):
    monkeypatch.setenv("NOMADPY_MONITOR", variable)
    assert watch_mode(flag, is_interactive=is_interactive) == mode


def test_a_misspelled_setting_is_rejected(monkeypatch):
    monkeypatch.setenv("NOMADPY_MONITOR", "flase")
    with pytest.raises(UsageError, match="flase"):
        watch_mode(None, is_interactive=False)


@pytest.mark.parametrize(
    ("mode", "phases", "expected"),
    [
        ("none", "rollout watch revert done", (0, "watch")),
        ("none", "rollout revert done", (1, "done")),
        ("until verdict", "rollout watch watch done", (0, "done")),
        ("until verdict", "rollout watch revert done", (1, "revert")),
        ("until verdict", "rollout revert done", (1, "done")),
        ("whole", "rollout watch revert done", (1, "done")),
    ],
)
def test_each_mode_follows_a_release_as_far_as_it_needs(mode, phases, expected):
    seen = []

    def watch_release(*_):
        for phase in phases.split():
            seen.append(phase)
            yield StackRelease(
                id="r",
                namespace="default",
                stack="shop",
                services=(ServiceRollout(job_id="web", changed=True, state="ready"),),
                phase=phase,
                failure=ReleaseFailure(reason="It crashed") if "revert" in seen else None,
            )

    with mock.patch.object(following, "watch_release", watch_release):
        jobs = [JobText("web", "default", "", {})]
        status = following.ReleaseFollower(mock.MagicMock(watch_mode=mode), jobs, "r").follow()
    assert (status, seen[-1]) == expected
