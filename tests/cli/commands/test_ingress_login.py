"""The job from `ingress login` suits its provider and its namespace."""

import os

import pytest

from tests.support.cli.faking import fake_agent, run


@pytest.mark.parametrize(
    ("discovery", "scope"),
    [
        ({"scopes_supported": ["openid", "groups"]}, "openid email profile groups"),
        ({"scopes_supported": ["openid", "offline_access"]}, "openid email profile"),
        ([], "openid email profile"),
    ],
)
def test_the_groups_scope_is_requested_only_if_it_is_listed(
    discovery, scope, tmp_path, monkeypatch, capsys
):
    stored = {"Items": {"cookie_secret": "a", "client_secret": "b"}}
    responses = {
        "GET /.well-known/openid-configuration": discovery,
        "GET /v1/namespace/default": {"Capabilities": {"DisabledNetworkModes": ["host"]}},
        "GET /v1/var/nomad/jobs/sso": stored,
        "GET /v1/var/nomad/ingress/middleware/sso": stored,
    }
    monkeypatch.chdir(tmp_path)
    with fake_agent(responses, monkeypatch):
        flags = f"-issuer={os.environ['NOMAD_ADDR']} -client-id=a -host=a.example.org -group=staff"
        status, _, warnings = run(capsys, "ingress", "login", *flags.split(), "sso")
    assert status == 0, warnings
    job = (tmp_path / "sso.nomad.hcl").read_text()
    assert ("Cannot read" in warnings) == (not discovery)
    assert f'"--scope={scope}"' in job
    assert 'mode = "bridge"' in job
