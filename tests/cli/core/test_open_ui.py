"""-ui opens the page of what a command shows."""

import pytest

from tests.support.cli.faking import fake_agent, run


def test_a_command_opens_the_page_of_what_it_shows(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("DISPLAY", "WAYLAND_DISPLAY", "BROWSER"):
        monkeypatch.delenv(name, raising=False)
    with fake_agent({"GET /v1/jobs": []}, monkeypatch) as agent:
        status, out, err = run(capsys, "job", "status", "-ui")
    assert (status, out) == (0, "No running jobs\n")
    assert err == f"View it in a browser: {agent.address}/ui/jobs\n"
