"""`ingress traffic`: its width, and what it prints about incomplete figures."""

from types import SimpleNamespace

from nomadpy.cli.commands.ingress.traffic_report import usage_table
from tests.support.cli.faking import fake_agent, run

START = 1_800_000_000
COUNTS = {"Requests": 9_000_000, "Errors": 90, "P50MS": 12_000, "P95MS": 58_000}
PATH = {**COUNTS, "Host": "a.example.org", "Path": f"/\x1b[2J{'long/' * 18}export"}
FIGURES = {
    "Since": START,
    "Until": START + 901,
    "StepSeconds": 15,
    "Total": COUNTS,
    "History": [{"Timestamp": START + 15 * n, "Requests": 15_000} for n in range(61)],
    "Services": [{**COUNTS, "Service": "web", "FailingPaths": [PATH]}],
    "Releases": [{"Stack": "a", "Number": n, "Time": (START + 900 * n) * 10**9} for n in (0, 1)],
    "Sampled": True,
    "Unreachable": [{"NodeID": "4beac7ec", "NodeName": "n2", "Error": "the node is down"}],
}


def test_the_report_fits_80_columns_and_states_what_it_lacks(capsys, monkeypatch):
    with fake_agent({"GET /v1/ingress/traffic": FIGURES}, monkeypatch):
        code, out, err = run(capsys, "ingress", "traffic")
        assert 'Service "wbe" has no route' in run(capsys, "ingress", "traffic", "wbe")[2]
    assert max(map(len, out.splitlines())) <= 80
    assert "\x1b" not in out
    for text in ("/export", "<1%", "^ release 0", "^ release 1", "from a sample"):
        assert text in out
    assert (code, err) == (2, "Warning: no requests from node n2: the node is down\n")


def test_broken_pages_are_reported_only_if_there_are_any(capsys, monkeypatch):
    counts = {**COUNTS, "Errors": 0, "Broken": 4_500_000}
    service = {**counts, "Service": "web", "FailingPaths": [PATH | counts]}
    broken = {**FIGURES, "Total": counts, "Services": [service]}
    with fake_agent({"GET /v1/ingress/traffic": FIGURES}, monkeypatch):
        assert "Broken" not in run(capsys, "ingress", "traffic")[1]
    with fake_agent({"GET /v1/ingress/traffic": broken}, monkeypatch):
        lines = run(capsys, "ingress", "traffic")[1].splitlines()
    assert max(map(len, lines)) <= 80
    assert any("4,500,000 (50%) got a 4xx status" in line for line in lines)
    assert lines[lines.index("Most Failing Paths") + 2].split()[-4:-2] == ["0%", "50%"]


def test_usage_that_was_never_measured_is_not_shown_as_zero():
    metrics = {"CPUMHz": [None], "MemoryBytes": [None], "Restarts": [2]}
    usage = SimpleNamespace(series=[SimpleNamespace(job_id="a-web", metrics=metrics)])
    assert usage_table(usage, "a").splitlines()[1].split() == ["web", "-", "-", "-", "-", "2"]
