"""CLI output when the agent denies a request."""

import pytest

from nomadpy.acl.compiled import CompiledRights
from nomadpy.acl.missing_permission import EXPIRED, HEADER, UNKNOWN
from nomadpy.acl.policy import parse_rules
from tests.support.cli.faking import fake_agent, run

DENIAL_HEADERS = {HEADER: "lacks list-jobs in namespace caf%C3%A9"}


@pytest.mark.parametrize(
    ("token", "headers", "words"),
    [
        ("", {}, "No token was provided.\nSet NOMAD_TOKEN"),
        (
            "",
            DENIAL_HEADERS,
            "No token was provided, and this operation requires list-jobs in namespace café.\n",
        ),
        ("t", DENIAL_HEADERS, "Your token lacks list-jobs in namespace café."),
        ("t", {HEADER: EXPIRED}, "Your token has expired."),
        ("t", {HEADER: UNKNOWN}, "The cluster does not recognize this token"),
    ],
)
def test_each_kind_of_denial_has_its_own_advice(
    token: str,
    headers: dict[str, str],
    words: str,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("NOMAD_TOKEN", token)
    denial = (403, "Permission denied", headers)
    with fake_agent({"GET /v1/jobs": denial}, monkeypatch) as agent:
        status, out, err = run(capsys, "job", "status")
        assert (status, out) == (1, "")
        assert err.startswith(f"Error querying jobs: Permission denied\n{words}")
        assert len(agent.requests) == 1


def test_a_denial_without_a_reason_triggers_a_token_lookup(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("NOMAD_TOKEN", "t")
    denial = (403, "Permission denied")
    with fake_agent({"GET /v1/jobs": denial}, monkeypatch) as agent:
        for token_self, words in (
            ({"Type": "client"}, "Your token is valid"),
            (denial, "not recognize"),
        ):
            agent.routes["GET /v1/acl/token/self"] = token_self
            assert words in run(capsys, "job", "status")[2]


def test_a_detailed_denial_gets_no_extra_advice(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with fake_agent({"GET /v1/jobs": (403, "request origin not allowed")}, monkeypatch):
        err = run(capsys, "job", "status")[2]
        assert err == "Error querying jobs: request origin not allowed\n"


@pytest.mark.parametrize("capability", ["read", "write", "destroy"])
def test_the_policy_suggested_for_a_denied_variable_allows_that_path_only(
    capability, capsys, monkeypatch
):
    monkeypatch.setenv("NOMAD_TOKEN", "t")
    reason = f"lacks {capability} for variable app/db in namespace shop"
    with fake_agent(
        {"GET /v1/var/app/db": (403, "Permission denied", {HEADER: reason})}, monkeypatch
    ):
        err = run(capsys, "var", "get", "app/db")[2]
    permissions = CompiledRights([parse_rules(err.partition("This policy would allow it:")[2])])
    assert permissions.allows_variable("shop", "app/db", capability)
    assert not permissions.allows_variable("shop", "app/other", capability)
