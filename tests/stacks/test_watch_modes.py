"""How long a command follows a release that the cluster can still revert."""

import itertools
from unittest import mock

import pytest

from nomadpy.api_client.errors import UsageError
from nomadpy.importers.jobs.stack import JobText
from nomadpy.models.jobs.health import JobHealth
from nomadpy.models.stacks.release import WATCH_S, ReleaseFailure, ServiceRollout, StackRelease
from nomadpy.stacks.releases import following
from nomadpy.stacks.releases.monitoring import watch_mode


@pytest.mark.parametrize(
    ("flag", "variable", "is_interactive", "mode"),
    [
        (None, "", False, "until quiet"),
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
    ("mode", "changed", "health", "fails_at_s", "expected"),
    [
        ("none", True, "healthy", 20, (0, 0)),
        ("until quiet", True, "healthy", None, (0, 30)),
        ("until quiet", False, "healthy", None, (0, 0)),
        ("until quiet", True, "healthy", 20, (1, 20)),
        ("until quiet", True, "failing", 50, (1, 50)),
        ("until quiet", True, "failing", None, (0, WATCH_S)),
        ("whole", True, "healthy", None, (0, WATCH_S)),
    ],
)
def test_the_watch_is_followed_for_longer_while_a_service_is_in_trouble(
    mode, changed, health, fails_at_s, expected
):
    clock = mock.Mock()

    def watch_release(*_):
        for second in itertools.count():
            clock.monotonic.return_value = second
            failure = ReleaseFailure(reason="It crashed") if second == fails_at_s else None
            yield StackRelease(
                id="r",
                namespace="default",
                stack="shop",
                services=(ServiceRollout(job_id="web", changed=changed, state="ready"),),
                phase="revert" if failure else "done" if second == WATCH_S else "watch",
                failure=failure,
            )

    clock.monotonic.return_value = 0
    with mock.patch.multiple(
        following,
        SystemClock=clock,
        watch_release=watch_release,
        job_health=lambda *_: JobHealth(state=health),
        watch_job=lambda *_: iter([[]]),
    ):
        jobs = [JobText("web", "default", "", {})]
        status = following.ReleaseFollower(mock.MagicMock(watch_mode=mode), jobs, "r").follow()
    assert (status, clock.monotonic()) == expected
