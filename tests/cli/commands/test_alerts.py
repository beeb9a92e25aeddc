"""The `alerts` commands, and the alerts in `doctor`."""

import json
from types import SimpleNamespace

import pytest

from nomadpy.doctor.cluster import check_alerts
from tests.support.cli.faking import fake_agent, run
from tests.support.webhook_receiver import receiving

ALERT = {
    "Kind": "volume-full",
    "Severity": "critical",
    "Namespace": "shop",
    "Subject": "volume/db",
    "Cause": "It is full",
    "NextStep": "Free up space.",
    "StartTime": 1,
    "ClearTime": 0,
    "SilencedUntil": 0,
}


@pytest.mark.parametrize(
    ("changes", "code", "status"),
    [({}, 2, "fail"), ({"ClearTime": 1}, 0, "ok"), ({"SilencedUntil": 1}, 0, "ok")],
)
def test_only_firing_alerts_count(changes, code, status, monkeypatch, capsys):
    alerts = [ALERT | changes]
    with fake_agent({"GET /v1/alerts": alerts}, monkeypatch):
        exit_code, output, _ = run(capsys, "alerts", "-check")
    assert exit_code == code
    assert output.startswith("CRITICAL  volume-full  volume/db  (namespace shop, ")
    recovering = "\n  Was: It is full\n  No action is needed unless it returns.\n"
    assert output.endswith(
        recovering if "ClearTime" in changes else "\n  It is full\n  Free up space.\n"
    )
    (finding,) = check_alerts(lambda _: SimpleNamespace(status=200, body=json.dumps(alerts)))
    assert finding.status == status


def test_a_url_can_come_from_a_windows_file_and_never_enters_a_path(tmp_path, monkeypatch, capsys):
    route = "PUT /v1/alerts/channel/ops"
    with (
        receiving() as receiver,
        fake_agent({route: {"Namespace": "*", "Type": "webhook"}}, monkeypatch) as agent,
    ):
        url = f"http://{receiver.address}/hunter2"
        (tmp_path / "url").write_bytes(f"\ufeff{url}\r\n".encode())
        assert run(capsys, "alerts", "channel", "add", "ops", f"@{tmp_path}/url")[0] == 0
        ((query, body),) = agent.requests_to(route)
        assert (query["namespace"], body["URL"]) == ("*", url)
        _, _, error = run(capsys, "alerts", "channel", "add", url, "ops")
    assert "channel's name" in error
    assert "hunter2" not in error


def test_a_group_lists_its_subcommands(capsys):
    assert "alerts channel test" in run(capsys, "alerts", "channel")[1]


@pytest.mark.parametrize("restricted", [True, False])
def test_a_team_is_told_that_its_channel_cannot_reach_private_addresses(
    restricted, monkeypatch, capsys
):
    channel = {"Namespace": "shop", "Type": "webhook", "Restricted": restricted}
    with fake_agent({"PUT /v1/alerts/channel/chat": channel}, monkeypatch) as agent:
        status, _, error = run(capsys, "alerts", "channel", "add", "chat", agent.address)
    assert (status, "only to public addresses" in error) == (0, restricted)


def test_an_incident_is_one_paragraph_that_names_its_next_step_once(monkeypatch, capsys):
    host = ALERT | {"Subject": "host/h2", "NextStep": "Replace it.", "Incident": "a"}
    alerts = [
        host | {"Kind": "node-lost"},
        host | {"Kind": "server-lost"},
        ALERT | {"Incident": "b"},
        ALERT | {"Kind": "job-unhealthy", "Subject": "job/web", "Incident": "a"},
    ]
    with fake_agent({"GET /v1/alerts": alerts}, monkeypatch):
        lost, full = run(capsys, "alerts")[1].split("\n\n")
    assert (lost.count("Replace it."), "job/web" in lost, "volume/db" in full) == (1, True, True)
