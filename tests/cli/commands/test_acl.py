"""`acl ...`: what is sent, what is shown, and where a secret appears."""

import io
import json
import pathlib
from typing import Any

import pytest

from tests.support.cli.faking import fake_agent, recorded, run

BOOTSTRAPPED = recorded("access_control", "bootstrap")
READER = recorded("access_control", "token-create")
POLICY = recorded("access_control", "policy")
ROLE = recorded("access_control", "role-create")
ACCESSOR, SECRET = READER["AccessorID"], READER["SecretID"]
TOKEN_PATH = f"/v1/acl/token/{ACCESSOR}"
READABLE = {"GET /v1/acl/policy/readonly": POLICY}


def fields(out: str) -> dict[str, str]:
    """The `Name = value` lines."""
    lines = [line.split(" = ", 1) for line in out.splitlines() if " = " in line]
    return {name.strip(): value for name, value in lines}


def test_bootstrap_shows_the_token_and_how_to_use_it(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: pathlib.Path
) -> None:
    with fake_agent({"PUT /v1/acl/bootstrap": BOOTSTRAPPED}, monkeypatch) as agent:
        status, out, _ = run(capsys, "acl", "bootstrap")
        assert status == 0
        assert fields(out)["Secret ID"] == BOOTSTRAPPED["SecretID"]
        assert (fields(out)["Policies"], fields(out)["Expiry Time"]) == ("n/a", "never")
        assert out.endswith(f"    export NOMAD_TOKEN={BOOTSTRAPPED['SecretID']}\n")
        assert json.loads(run(capsys, "acl", "bootstrap", "-json")[1]) == BOOTSTRAPPED
        assert (
            run(capsys, "acl", "bootstrap", "-t={{.SecretID}}")[1].strip()
            == (BOOTSTRAPPED["SecretID"])
        )
        (tmp_path / "secret").write_text(f"{SECRET}\n")
        run(capsys, "acl", "bootstrap", str(tmp_path / "secret"))
        bodies = [body for _, body in agent.requests_to("PUT /v1/acl/bootstrap")]
        assert bodies == [None, None, None, {"BootstrapSecret": SECRET}]


@pytest.mark.parametrize(
    ("reply", "hint"),
    [
        ((400, "ACL support disabled"), "ACLs are not enabled on this cluster. Add `acl { enabled"),
        (
            (400, "ACL bootstrap already done (reset index: 11)"),
            "DATA_DIR/server/acl-bootstrap-reset",
        ),
    ],
)
def test_a_denial_suggests_the_next_step(
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    reply: tuple[int, str],
    hint: str,
) -> None:
    with fake_agent({"PUT /v1/acl/bootstrap": reply}, monkeypatch):
        status, _, err = run(capsys, "acl", "bootstrap")
        assert status == 1
        assert err.startswith(f"Error bootstrapping ACLs: {reply[1]}\n")
        assert hint in err


def test_token_create_sends_its_options_and_reports_missing_policies(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    line = ["acl", "token", "create", "-name=reader", "-ttl=10m", "-policy=readonly", "-global"]
    routes = {"PUT /v1/acl/token": READER, **READABLE}
    with fake_agent(routes, monkeypatch) as agent:
        status, out, err = run(capsys, *line, "-policy=typo", "-role-name=r", "-role-id=i")
        assert (status, fields(out)["Secret ID"]) == (0, SECRET)
        assert (
            err
            == "Policy typo does not exist yet. To create it, run: nomadpy acl policy apply typo FILE\n"
        )
        assert agent.requests_to("PUT /v1/acl/token")[0][1] == {
            "Name": "reader",
            "Type": "client",
            "Global": True,
            "Policies": ["readonly", "typo"],
            "Roles": [{"ID": "i"}, {"Name": "r"}],
            "ExpirationTTL": 600_000_000_000,
        }
        status, _, err = run(capsys, *line, "-ttl=soon")
        assert (status, '-ttl must be a duration such as 8h or 90m, not "soon"' in err) == (1, True)


def test_a_lost_token_can_be_recreated_with_its_ids(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sys.stdin", io.StringIO(f"{SECRET}\n"))
    with fake_agent({"PUT /v1/acl/token": READER, **READABLE}, monkeypatch) as agent:
        args = ("acl", "token", "create", "-policy=readonly", f"-accessor={ACCESSOR}")
        assert run(capsys, *args, "-")[0] == 0
        sent = agent.requests_to("PUT /v1/acl/token")[0][1]
        assert (sent["AccessorID"], sent["SecretID"]) == (ACCESSOR, SECRET)
        assert run(capsys, *args)[0] == 1


def test_token_update_replaces_only_what_is_given_and_shows_no_secret(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def changed(_query: Any, body: Any) -> Any:
        return body

    with fake_agent(
        {f"GET {TOKEN_PATH}": READER, f"PUT {TOKEN_PATH}": changed}, monkeypatch
    ) as agent:
        _, out, _ = run(capsys, "acl", "token", "update", "-name=new", ACCESSOR)
        assert fields(out)["Name"] == "new"
        assert SECRET not in out
        run(capsys, "acl", "token", "update", "-type=management", ACCESSOR)
        first, second = (body for _, body in agent.requests_to(f"PUT {TOKEN_PATH}"))
        assert first == {**READER, "Name": "new"}
        assert second == {**READER, "Type": "management", "Policies": None, "Roles": None}


def test_tokens_are_listed_without_secrets_and_shown_with_theirs(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    rows = recorded("access_control", "tokens")
    routes = {
        "GET /v1/acl/tokens": rows,
        f"GET {TOKEN_PATH}": READER,
        "GET /v1/acl/token/self": READER,
        f"DELETE {TOKEN_PATH}": (200, ""),
    }
    with fake_agent(routes, monkeypatch):
        out = run(capsys, "acl", "token", "list")[1]
        assert out.splitlines()[0].split("  ")[0] == "Name"
        assert all(row["AccessorID"] in out for row in rows)
        assert json.loads(run(capsys, "acl", "token", "list", "-json")[1]) == rows
        for line in (("info", ACCESSOR), ("self",)):
            assert fields(run(capsys, "acl", "token", *line)[1])["Secret ID"] == SECRET
        assert run(capsys, "acl", "token", "delete", ACCESSOR)[1] == (
            f"Token {ACCESSOR} successfully deleted\n"
        )


def test_a_policy_is_written_from_a_file_for_tokens_or_for_a_job(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: pathlib.Path
) -> None:
    rules = tmp_path / "readonly.hcl"
    rules.write_text(POLICY["Rules"])
    monkeypatch.setenv("NOMAD_NAMESPACE", "shop")
    name = "PUT /v1/acl/policy/readonly"
    with fake_agent({name: (200, "")}, monkeypatch) as agent:
        line = ("acl", "policy", "apply", "readonly", str(rules))
        assert run(capsys, *line)[:2] == (0, 'Successfully wrote "readonly" ACL policy!\n')
        run(capsys, *line, "-job=web", "-group=api")
        run(capsys, *line, "-namespace=all")
        bound = [body["JobACL"] for _, body in agent.requests_to(name)]
        assert agent.requests_to(name)[0][1]["Rules"] == POLICY["Rules"]
        assert bound == [
            None,
            {"Namespace": "shop", "JobID": "web", "Group": "api", "Task": ""},
            {"Namespace": "all", "JobID": "", "Group": "", "Task": ""},
        ]


def test_rule_errors_include_the_file_name(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: pathlib.Path
) -> None:
    monkeypatch.chdir(tmp_path)
    pathlib.Path("dev.hcl").write_text(
        'namespace "shop" {\n  policy = "raed"\n}\nnode { polcy = "read" }'
    )
    pathlib.Path("good.hcl").write_text('node { policy = "read" }')
    rejection = (400, "policy 0 invalid: 1 error occurred:")
    with fake_agent({"PUT /v1/acl/policy/dev": rejection}, monkeypatch):
        status, out, err = run(capsys, "acl", "policy", "apply", "dev", "dev.hcl")
        assert (status, out) == (1, "")
        assert 'dev.hcl:2,12: Invalid namespace policy: "raed": Did you mean "read"?\n' in err
        assert '\n  2 |   policy = "raed"\n' in err
        assert "dev.hcl:4,8: Invalid or duplicate policy keys: polcy" in err
        # Server-side errors are shown verbatim.
        err = run(capsys, "acl", "policy", "apply", "dev", "good.hcl")[2]
        assert err == f"Error writing ACL policy: {rejection[1]}\n"


def test_policies_are_listed_shown_and_deleted(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    rows = recorded("access_control", "policies")
    routes = {
        "GET /v1/acl/policies": rows,
        "GET /v1/acl/policy/self": rows,
        "GET /v1/acl/token/self": READER,
        "DELETE /v1/acl/policy/readonly": (200, ""),
        **READABLE,
    }
    with fake_agent(routes, monkeypatch) as agent:
        assert run(capsys, "acl", "policy", "list")[1] == (
            "Name      Description\nreadonly  read jobs\n"
        )
        out = run(capsys, "acl", "policy", "info", "readonly")[1]
        assert out.endswith(f"\nRules\n{POLICY['Rules']}\n")
        assert run(capsys, "acl", "policy", "self")[1].splitlines()[1].startswith("readonly  ")
        out = run(capsys, "acl", "policy", "delete", "readonly")[1]
        assert out == "Successfully deleted readonly policy!\n"
        agent.routes["GET /v1/acl/token/self"] = BOOTSTRAPPED
        assert "has full access" in run(capsys, "acl", "policy", "self")[1]


def test_roles_with_a_policy_that_was_deleted_are_named_and_marked(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    role = {**ROLE, "Policies": [{"Name": "kept"}, {"Name": "readonly"}]}
    routes = {
        "DELETE /v1/acl/policy/readonly": (200, ""),
        "GET /v1/acl/roles": [role, {**ROLE, "Name": "others", "Policies": [{"Name": "kept"}]}],
        f"GET /v1/acl/role/{ROLE['ID']}": role,
        "GET /v1/acl/policies": [{"Name": "kept"}],
    }
    with fake_agent(routes, monkeypatch) as agent:
        status, out, err = run(capsys, "acl", "policy", "delete", "readonly")
        assert (status, out) == (0, "Successfully deleted readonly policy!\n")
        assert err.startswith("These roles still reference the deleted policy: readers.\n")
        out = run(capsys, "acl", "role", "info", ROLE["ID"])[1]
        assert fields(out)["Policies"] == "kept, readonly (does not exist)"
        queries = [query for query, _ in agent.requests_to("GET /v1/acl/policies")]
        assert [query.get("per_page") for query in queries] == ["1", "1"]
        assert "kept, readonly (does not exist)" in run(capsys, "acl", "role", "list")[1]


def test_a_token_is_found_by_id_prefix(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with fake_agent(
        {"GET /v1/acl/tokens": [READER], f"GET {TOKEN_PATH}": READER}, monkeypatch
    ) as agent:
        assert fields(run(capsys, "acl", "token", "info", ACCESSOR[:7])[1])["Accessor ID"] == (
            ACCESSOR
        )
        assert agent.requests_to("GET /v1/acl/tokens")[0][0]["prefix"] == ACCESSOR[:6]
        agent.routes["GET /v1/acl/tokens"] = []
        status, _, err = run(capsys, "acl", "token", "info", "5da52d4f")
        assert (status, err) == (
            1,
            'No token(s) with prefix or ID "5da52d4f" found.\nTo list them, run: nomadpy acl token list\n',
        )


def test_expired_tokens_are_marked_in_the_list(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    expirations = ("2020-01-01T00:00:00.5Z", "2999-01-01T00:00:00Z", None)
    rows = [{**READER, "ExpirationTime": end} for end in expirations]
    with fake_agent({"GET /v1/acl/tokens": rows}, monkeypatch):
        lines = run(capsys, "acl", "token", "list")[1].splitlines()
        assert [line.split("  ")[-1] for line in lines[1:]] == [
            "2020-01-01T00:00:00Z (expired)",
            "2999-01-01T00:00:00Z",
            "never",
        ]


def test_a_role_is_created_merged_replaced_and_found_by_name(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    role_path = f"/v1/acl/role/{ROLE['ID']}"
    routes = {
        "PUT /v1/acl/role": ROLE,
        f"GET {role_path}": ROLE,
        f"PUT {role_path}": ROLE,
        f"DELETE {role_path}": (200, ""),
        "GET /v1/acl/roles": [ROLE],
        "GET /v1/acl/role/name/readers": ROLE,
    }
    with fake_agent(routes, monkeypatch) as agent:
        out = run(capsys, "acl", "role", "create", "-name=readers", "-policy=readonly")[1]
        assert fields(out)["Policies"] == "readonly"
        assert run(capsys, "acl", "role", "create", "-name=readers")[0] == 1
        assert run(capsys, "acl", "role", "info", "-by-name", "readers")[1] == out
        assert ROLE["ID"] in run(capsys, "acl", "role", "list")[1]
        run(capsys, "acl", "role", "update", "-policy=more", ROLE["ID"])
        run(capsys, "acl", "role", "update", "-no-merge", "-name=x", "-policy=more", ROLE["ID"])
        assert run(capsys, "acl", "role", "update", ROLE["ID"])[0] == 1
        merged, replaced = (body for _, body in agent.requests_to(f"PUT {role_path}"))
        assert merged == {**ROLE, "Policies": [{"Name": "readonly"}, {"Name": "more"}]}
        assert replaced == {
            "ID": ROLE["ID"],
            "Name": "x",
            "Description": "",
            "Policies": [{"Name": "more"}],
        }
        assert run(capsys, "acl", "role", "delete", ROLE["ID"])[0] == 0
