"""What `operator fault` says when it can see only some of the faults."""

import pytest

from tests.support.cli.faking import fake_agent, run

DENIED = (403, "Permission denied")


@pytest.mark.parametrize("words", ["list", "stop -all"])
@pytest.mark.parametrize(
    ("nodes", "services", "expected"),
    [
        ({"Faults": []}, [], "No active faults"),
        ({"Faults": []}, (404, ""), "No active faults"),
        ({"Faults": []}, (500, "rpc error"), "No active node faults"),
        ({"Faults": []}, DENIED, "No active node faults"),
        (DENIED, [], "No active service faults"),
    ],
)
def test_only_faults_that_were_read_are_reported_as_absent(
    capsys, monkeypatch, words, nodes, services, expected
):
    with fake_agent({"GET /v1/agent/faults": nodes, "GET /v1/faults": services}, monkeypatch):
        status, out, _ = run(capsys, "operator", "fault", *words.split())
    assert (status, out.strip()) == (0, expected)
