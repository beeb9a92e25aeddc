"""Requests and output of `service ...` and `alloc checks`."""

import pytest

from tests.support.cli.faking import fake_agent, recorded, run

ALLOC = recorded("services_and_search", "alloc")
REGISTERED = recorded("services_and_search", "service")
ROUTES = {
    "GET /v1/services": recorded("services_and_search", "services"),
    "GET /v1/service/web-svc": (200, "[]"),
    "GET /v1/allocations": [ALLOC],
    f"GET /v1/allocation/{ALLOC['ID']}": ALLOC,
    f"GET /v1/client/allocation/{ALLOC['ID']}/checks": recorded("services_and_search", "checks"),
    f"DELETE /v1/service/web-svc/{REGISTERED[0]['ID']}": (200, ""),
}


def test_services_are_listed_with_their_tags(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with fake_agent(ROUTES, monkeypatch) as agent:
        status, out, _ = run(capsys, "service", "list", "-name", "web-svc")
        assert (status, out.split()) == (0, ["Service", "Name", "Tags", "web-svc", "[v1,blue]"])
        assert agent.requests_to("GET /v1/services")[0][0]["filter"] == 'ServiceName == "web-svc"'
        assert "Namespace" in run(capsys, "service", "list", "-namespace", "*")[1]


def test_service_info_shows_addresses_and_a_next_page_hint(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    import json

    page = (200, json.dumps(REGISTERED), {"X-Nomad-NextToken": "default._next"})
    with fake_agent({**ROUTES, "GET /v1/service/web-svc": page}, monkeypatch):
        status, out, err = run(capsys, "service", "info", "-per-page=1", "web-svc")
        assert status == 0
        assert f"{REGISTERED[0]['Address']}:{REGISTERED[0]['Port']}" in out
        assert "-page-token default._next web-svc" in err
        assert (
            f"= {REGISTERED[0]['ID']}" in run(capsys, "service", "info", "-verbose", "web-svc")[1]
        )
    with fake_agent(ROUTES, monkeypatch):
        assert "No service registrations" in run(capsys, "service", "info", "web-svc")[1]
        assert run(capsys, "service", "info", "none")[0] == 1
        status, out, _ = run(capsys, "service", "delete", "web-svc", REGISTERED[0]["ID"])
        assert (status, out) == (0, "Successfully deleted service registration\n")


def test_checks_of_an_allocation_are_shown(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with fake_agent(ROUTES, monkeypatch):
        status, out, _ = run(capsys, "alloc", "checks", ALLOC["ID"][:8])
    assert status == 0
    lines = dict(line.split(" = ", 1) for line in out.splitlines() if " = " in line)
    fields = {name.strip(): value for name, value in lines.items()}
    assert (fields["Name"], fields["Status"], fields["StatusCode"]) == ("alive", "success", "200")
