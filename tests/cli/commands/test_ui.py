"""`ui`: URLs of the web UI and of individual objects."""

import pytest

from nomadpy.cli.commands.acl import login_callback
from tests.support.cli.faking import fake_agent, run

ALLOC = "0296c278-f5f7-466b-8474-bd34bb4bc627"


def jobs(*names: str) -> list[dict[str, str]]:
    return [{"ID": name, "Namespace": "shop"} for name in names]


@pytest.mark.parametrize(
    ("name", "expected", "matches", "page"),
    [
        ("web", jobs("web", "web-2"), {}, "jobs/web@shop"),
        ("a/b", jobs("a/b"), {}, "jobs/a%2Fb@shop"),
        ("0296", [], {"allocs": [ALLOC]}, f"allocations/{ALLOC}"),
        ("0296", [], {"nodes": [ALLOC], "allocs": None}, f"clients/{ALLOC}"),
    ],
)
def test_an_identifier_leads_to_its_page(
    name: str,
    expected: list[dict[str, str]],
    matches: dict[str, list[str] | None],
    page: str,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    routes = {"GET /v1/jobs": expected, "PUT /v1/search": {"Matches": matches}}
    with fake_agent(routes, monkeypatch) as agent:
        status, out, _ = run(capsys, "ui", "-show-url", name)
        assert (status, out) == (0, f"URL for web UI: {agent.address}/ui/{page}\n")


def test_an_ambiguous_prefix_is_rejected(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with fake_agent({"GET /v1/jobs": jobs("web-1", "web-2")}, monkeypatch):
        status, _, err = run(capsys, "ui", "we")
        assert status == 1
        assert "jobs/web-2@shop" in err


def test_a_browser_is_signed_in_by_a_link_that_the_terminal_does_not_show(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    opened: list[str] = []
    monkeypatch.setattr(login_callback, "open_browser", lambda url: not opened.append(url))
    ticket = {"OneTimeToken": {"OneTimeSecretID": "s3cret"}}
    with fake_agent({"PUT /v1/acl/token/onetime": ticket}, monkeypatch) as agent:
        status, out, _ = run(capsys, "ui", "-authenticate")
        assert status == 0
        assert opened == [f"{agent.address}/ui/?ott=s3cret"]
        assert "s3cret" not in out
