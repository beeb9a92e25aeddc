"""`login`, `acl auth-method` and `acl binding-rule`: requests, output and the browser callback."""

import json
import threading
import urllib.error
import urllib.request
from collections.abc import Callable
from typing import Any
from urllib.parse import urlencode

import pytest

from tests.support.cli.faking import fake_agent, run

METHODS = [
    {"Name": "sso", "Type": "OIDC", "Default": True},
    {"Name": "ci", "Type": "JWT", "Default": False},
]
TOKEN = {
    "AccessorID": "a1",
    "SecretID": "s1",
    "Name": "OIDC-sso",
    "Type": "client",
    "Global": False,
    "Policies": ["deploy"],
    "Roles": None,
    "CreateTime": "2026-11-22T23:25:44Z",
    "ExpirationTime": "2026-11-23T00:25:44Z",
    "CreateIndex": 7,
    "ModifyIndex": 7,
}
LIST = "GET /v1/acl/auth-methods"
METHOD = {
    "Name": "ci",
    "Type": "JWT",
    "TokenLocality": "local",
    "MaxTokenTTL": "1h0m0s",
    "TokenNameFormat": "",
    "Default": False,
    "CreateIndex": 7,
    "ModifyIndex": 8,
    "Config": {
        "JWKSURL": "https://ci.example/keys",
        "ClaimMappings": {"sub": "user"},
        "OIDCScopes": None,
        "OIDCEnablePKCE": True,
    },
}
RULE = {
    "ID": "b1",
    "Description": "engineers",
    "AuthMethod": "ci",
    "Selector": "",
    "BindType": "role",
    "BindName": "engineers",
    "CreateTime": "2026-11-22T23:25:44Z",
    "ModifyTime": "2026-11-22T23:25:44Z",
    "CreateIndex": 7,
    "ModifyIndex": 7,
}


def visit(redirect_uri: str, **reply: str) -> int:
    """Simulate the browser following the provider's redirect."""
    try:
        with urllib.request.urlopen(f"{redirect_uri}?{urlencode(reply)}", timeout=5) as response:
            return response.status
    except urllib.error.HTTPError as error:
        return error.code


def fake_browser(*visits: dict[str, str]) -> tuple[Callable[..., Any], list[int]]:
    """Return an auth-url route that triggers these browser visits, and the list of their status codes."""
    seen: list[int] = []

    def begin(_query: Any, body: Any) -> Any:
        def browse() -> None:
            while len(seen) < len(visits):
                status = visit(body["RedirectURI"], **visits[len(seen)])
                # The command expects no callback until it has read the login URL.
                if status == 200 or visits[len(seen)].get("state") != "the-state":
                    seen.append(status)

        threading.Thread(target=browse, daemon=True).start()
        return {"AuthURL": "https://idp.example/auth?client_id=nomad&state=the-state"}

    return begin, seen


def test_browser_login_prints_a_token_and_how_to_use_it(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    begin, seen = fake_browser(
        {"state": "somebody-elses", "code": "bad"},
        {"state": "the-state", "code": "good", "iss": "i"},
    )
    complete = "PUT /v1/acl/oidc/complete-auth"
    routes = {LIST: METHODS, "PUT /v1/acl/oidc/auth-url": begin, complete: TOKEN}
    monkeypatch.delenv("DISPLAY", raising=False)
    with fake_agent(routes, monkeypatch) as agent:
        status, out, err = run(capsys, "login", "-oidc-callback-addr=localhost:0")
    assert (status, seen) == (0, [404, 200])
    assert "https://idp.example/auth?client_id=nomad&state=the-state" in err
    assert "export NOMAD_TOKEN=s1" in out
    ((_, auth_request),) = agent.requests_to("PUT /v1/acl/oidc/auth-url")
    ((_, sent),) = agent.requests_to(complete)
    assert sent == {**auth_request, "State": "the-state", "Code": "good", "Iss": "i"}
    assert auth_request["AuthMethodName"] == "sso"
    assert auth_request["RedirectURI"].startswith("http://localhost:")
    assert len(auth_request["ClientNonce"]) == 40


def test_a_provider_error_fails_the_login(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    begin, _ = fake_browser(
        {"state": "the-state", "error": "access_denied", "error_description": "not you"}
    )
    with fake_agent({LIST: METHODS, "PUT /v1/acl/oidc/auth-url": begin}, monkeypatch):
        status, out, err = run(capsys, "login", "-oidc-callback-addr=127.0.0.1:0", "-json")
    assert (status, out) == (1, "")
    assert "denied the login: access_denied not you" in err


def test_a_login_token_is_exchanged_without_a_browser(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with fake_agent({LIST: METHODS, "PUT /v1/acl/login": TOKEN}, monkeypatch) as agent:
        status, out, _ = run(
            capsys, "login", "-method=ci", "-type=jwt", "-login-token=a.b.c", "-t={{.SecretID}}"
        )
        assert (status, out) == (0, "s1\n")
        assert agent.requests_to("PUT /v1/acl/login") == [
            ({}, {"AuthMethodName": "ci", "LoginToken": "a.b.c"})
        ]
        for line, message in (
            (["-method=ci"], "requires -login-token"),
            (["-method=nobody"], "Auth method nobody not found. Available methods: sso, ci"),
            (["-method=ci", "-type=OIDC"], "has type JWT, not OIDC"),
            (["-login-token=a.b.c"], "Use -login-token only with JWT"),
            (["-oidc-callback-addr=here"], "-oidc-callback-addr must be host:port"),
        ):
            status, _, err = run(capsys, "login", *line)
            assert status == 1
            assert message in err


def test_without_a_default_method_the_others_are_named(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with fake_agent({LIST: METHODS[1:]}, monkeypatch):
        _, _, err = run(capsys, "login")
    assert "No default auth method is set. Available methods: ci. Choose one with -method." in err


def test_auth_methods_are_created_updated_and_shown(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Any
) -> None:
    config = tmp_path / "config.json"
    config.write_text(json.dumps({"JWKSURL": "https://ci.example/keys", "ExpirationLeeway": 5}))
    method_path = "/v1/acl/auth-method/ci"
    routes = {
        "PUT /v1/acl/auth-method": METHOD,
        f"PUT {method_path}": METHOD,
        f"GET {method_path}": METHOD,
        f"DELETE {method_path}": (200, ""),
        LIST: METHODS,
    }
    with fake_agent(routes, monkeypatch) as agent:
        line = ["-name=ci", "-type=jwt", "-max-token-ttl=1h", "-token-locality=local"]
        status, out, _ = run(capsys, "acl", "auth-method", "create", *line, f"-config=@{config}")
        assert status == 0
        assert "ClaimMappings  = sub: user" in out
        assert "OIDCEnablePKCE = true" in out
        ((_, sent),) = agent.requests_to("PUT /v1/acl/auth-method")
        assert sent["Config"] == {"JWKSURL": "https://ci.example/keys", "ExpirationLeeway": 5}
        assert (sent["Type"], sent["MaxTokenTTL"]) == ("JWT", "1h")

        assert run(capsys, "acl", "auth-method", "update", "-default", "ci")[0] == 0
        ((_, sent),) = agent.requests_to(f"PUT {method_path}")
        assert sent == {**METHOD, "Default": True}
        assert "at least one flag" in run(capsys, "acl", "auth-method", "update", "ci")[2]
        assert (
            "Missing required flags: -type"
            in run(capsys, "acl", "auth-method", "create", "-name=x")[2]
        )

        assert "Type" in run(capsys, "acl", "auth-method", "list")[1]
        assert run(capsys, "acl", "auth-method", "delete", "ci")[0] == 0


def test_binding_rules_are_created_updated_and_shown(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    rule_path = "/v1/acl/binding-rule/b1"
    routes = {
        "PUT /v1/acl/binding-rule": RULE,
        f"PUT {rule_path}": RULE,
        f"GET {rule_path}": RULE,
        f"DELETE {rule_path}": (200, ""),
        "GET /v1/acl/binding-rules": [RULE],
    }
    with fake_agent(routes, monkeypatch) as agent:
        line = ["-auth-method=ci", "-bind-type=role", "-bind-name=engineers"]
        status, out, _ = run(capsys, "acl", "binding-rule", "create", *line)
        assert status == 0
        assert "Bind Name" in out
        run(capsys, "acl", "binding-rule", "update", "-bind-type=management", "b1")
        run(capsys, "acl", "binding-rule", "update", "-no-merge", "-bind-type=management", "b1")
        first, second = (body for _, body in agent.requests_to(f"PUT {rule_path}"))
        assert first == {**RULE, "BindType": "management", "BindName": ""}
        assert second == {"ID": "b1", "AuthMethod": "ci", "BindType": "management", "BindName": ""}
        assert "engineers" in run(capsys, "acl", "binding-rule", "list")[1]
        assert run(capsys, "acl", "binding-rule", "delete", "b1")[0] == 0
