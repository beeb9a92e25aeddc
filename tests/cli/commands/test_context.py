"""Named contexts select a cluster, and their tokens go nowhere else."""

import base64
import json
import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from nomadpy.api_client import client, contexts
from nomadpy.api_client.contexts import Context, save_context
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.settings import format_command
from nomadpy.cli.core.connection import settings_from
from nomadpy.cli.core.flags import Options
from tests.support.cli.faking import fake_agent, run

PROD = Context("prod", "https://127.0.0.1:1", "secret", "PEM", "shop", ssh="root@127.0.0.1")
ROUTES = {"GET /v1/acl/token/self": {}, "GET /v1/jobs": [], "PUT /v1/system/gc": {}}


def contexts_file() -> Path:
    return Path(os.environ["NOMADPY_CONFIG_DIR"], "contexts.json")


def test_commands_use_the_default_context_and_only_writes_name_it(capsys, monkeypatch):
    client._announce.cache_clear()
    with fake_agent(ROUTES, monkeypatch) as agent:
        saved = run(capsys, "context", "save", "-use", "-token=secret", "-namespace=shop", "prod")
        assert "unset NOMAD_ADDR" in saved[2]
        monkeypatch.delenv("NOMAD_ADDR")
        assert run(capsys, "job", "status")[::2] == (0, "")
        assert run(capsys, "system", "gc")[::2] == (0, 'Using context "prod"\n')
    assert set(agent.tokens) == {"secret"}
    assert agent.requests_to("GET /v1/jobs")[0][0]["namespace"] == "shop"
    assert contexts_file().stat().st_mode & 0o777 == 0o600
    assert "prod *" in run(capsys, "context", "list")[1]
    assert "secret" not in run(capsys, "context", "list", "-json")[1]


def test_the_default_address_changes_only_while_a_context_is_selected(capsys):
    for undo in (("use", "-none"), ("delete", "prod")):
        save_context(PROD)
        assert settings_from(Options({})) == client.Settings()
        run(capsys, "context", "use", "prod")
        assert settings_from(Options({})) == PROD.settings()
        run(capsys, "context", *undo)
        assert settings_from(Options({})) == client.Settings()


def test_an_address_and_a_context_share_no_settings(monkeypatch):
    save_context(PROD, select=True)
    assert settings_from(Options({"address": "http://a"})) == client.Settings("http://a")
    monkeypatch.setenv("NOMAD_ADDR", "http://b")
    assert settings_from(Options({})) == client.Settings("http://b")
    monkeypatch.setenv("NOMAD_TOKEN", "other")
    assert settings_from(Options({"context": "prod"})) == PROD.settings()
    with pytest.raises(CliError, match="mutually exclusive"):
        settings_from(Options({"context": "prod", "address": "http://a"}))


def test_suggested_commands_target_the_same_cluster():
    save_context(PROD)
    assert format_command(PROD.settings(), "up") == "nomadpy up -context prod -namespace shop"
    contexts.select_context("prod")
    assert (
        format_command(PROD.settings(), "up", namespace="default")
        == "nomadpy up -namespace default"
    )
    assert format_command(client.Settings(), "up") == "nomadpy up -address http://127.0.0.1:4646"


def test_a_saved_token_is_not_replaced_by_accident_or_by_a_rejected_one(capsys, monkeypatch):
    save_context(PROD)
    with fake_agent({"GET /v1/acl/token/self": (403, "ACL token not found")}, monkeypatch):
        assert "add -replace" in run(capsys, "context", "save", "prod")[2]
        assert "not saved" in run(capsys, "context", "save", "-replace", "-token=a", "prod")[2]
    assert contexts.list_contexts() == [PROD]


def test_concurrent_saves_keep_every_context():
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(save_context, [PROD._replace(name=f"c{n}") for n in range(8)]))
    assert len(contexts.list_contexts()) == 8


@pytest.mark.parametrize("content", ["", "[]", '{"contexts": 1}', '{"token": "secret'])
def test_a_corrupt_file_is_reported_and_kept(content):
    save_context(PROD)
    contexts_file().write_text(content)
    with pytest.raises(CliError, match="not a valid contexts file"):
        save_context(PROD)
    assert contexts_file().read_text() == content


@pytest.mark.parametrize(
    "change", [{"name": "a b"}, {"ssh": "-v"}, {"address": "https://a:b"}, {"token": "a\n"}]
)
def test_invalid_contexts_are_rejected(change):
    with pytest.raises(CliError, match=r"(?i)invalid"):
        save_context(PROD._replace(**change))


def test_a_shared_context_has_its_own_token_and_survives_line_wrapping(
    capsys, monkeypatch, tmp_path
):
    routes = ROUTES | {
        "GET /v1/namespace/shop": {},
        "PUT /v1/acl/policy/nomadpy-viewer-shop": {},
        "PUT /v1/acl/token": {"AccessorID": "id", "SecretID": "for-ann"},
    }
    file = tmp_path / "shared"
    with fake_agent(routes, monkeypatch) as agent:
        _, line, notes = run(capsys, "context", "share", "-token=root", "-namespace=shop", "ann")
        assert "for-ann" not in notes
        ((_, token),) = agent.requests_to("PUT /v1/acl/token")
        assert (token["Type"], token["Policies"]) == ("client", ["nomadpy-viewer-shop"])
        for length in range(0, len(line) - 1, 7):
            file.write_text(line[:length])
            assert "not a complete context" in run(capsys, "context", "import", str(file))[2]
        file.write_text(f"{line[:40]}\r\n{line[40:]}", "utf-8-sig")
        assert run(capsys, "context", "import", "-name=a", str(file))[0] == 0
    assert contexts.list_contexts() == [Context("a", agent.address, "for-ann", namespace="shop")]


def test_an_import_brings_no_ssh_options_or_file_paths(capsys, monkeypatch, tmp_path):
    with fake_agent(ROUTES, monkeypatch) as agent:
        expected = Context("a", agent.address, "secret")
        fields = expected._asdict() | {"ssh_options": ["-v"], "client_key": "key.pem"}
        file = tmp_path / "shared"
        file.write_bytes(b"nomadpy-context-v1:" + base64.b64encode(json.dumps(fields).encode()))
        run(capsys, "context", "import", str(file))
    assert contexts.list_contexts() == [expected]


@pytest.mark.parametrize("line", ["down -preview=", "down -preview -v", "system gc -context="])
def test_an_unset_ci_variable_does_not_select_production(capsys, monkeypatch, line):
    with fake_agent(ROUTES, monkeypatch) as agent:
        assert "requires a" in run(capsys, *line.split())[2]
    assert not agent.requests


def test_a_malformed_address_is_reported(capsys):
    assert run(capsys, "context", "save", "-address=[", "a")[2].startswith("Invalid address [")


def test_a_context_can_move_to_another_server_but_not_off_tls(capsys, monkeypatch):
    with fake_agent(ROUTES, monkeypatch) as lost:
        save_context(Context("team", lost.address, "secret", namespace="shop"))
    advice = run(capsys, "job", "status", "-context=team")[2].partition("run: nomadpy ")[2]
    with fake_agent(ROUTES, monkeypatch) as agent:
        command = advice.replace("URL", agent.address).split()
        assert run(capsys, *command)[0] == 0
        moved = contexts.get_context("team")
        assert moved == Context("team", agent.address, "secret", namespace="shop")
        save_context(moved._replace(address=agent.address.replace("http", "https")))
        assert "must start with https://" in run(capsys, *command)[2]
    assert agent.tokens == ["secret"]
