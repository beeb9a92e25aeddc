"""A command that risks data, access or uptime says so when it runs, and is quiet otherwise."""

import importlib
import json
from types import SimpleNamespace

import pytest

from nomadpy.api_client.client import Client, Settings
from nomadpy.cli.commands.cluster.remote import remove
from nomadpy.cli.commands.migrate import command as migrate
from nomadpy.cli.commands.postgres import lifecycle
from nomadpy.cli.core.flags import Options
from nomadpy.config.load import load
from nomadpy.migration.copying import Outcome
from nomadpy.models.cluster.backups import RELAY_ENDPOINT
from nomadpy.postgres.record import Database
from tests.support.cli.faking import fake_agent, run, sequence


@pytest.fixture
def stderr_of(monkeypatch, capsys):
    def command(routes, *words):
        with fake_agent(routes, monkeypatch):
            status, _, error = run(capsys, *words)
        assert status == 0, error
        return error

    return command


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({}, "has no backups"),
        ({"backup": "volume:backups"}, "lost with the host"),
        ({"backup": "s3://a/b", "backup_passphrase": "p"}, "Keep a copy of NOMADPY_BACKUP"),
        ({"backup": "s3://a/b", "replication": "async"}, "can lose acknowledged commits"),
        ({"backup": "s3://a/b", "backup_passphrase": "p", "s3_endpoint": RELAY_ENDPOINT}, ""),
    ],
)
def test_a_database_that_can_lose_commits_is_reported(settings, expected, monkeypatch, capsys):
    monkeypatch.setattr(lifecycle.lifecycle, "start", lambda *_: None)
    monkeypatch.setattr(lifecycle, "show_status", lambda *_: None)
    database = Database(name="db", namespace="default", id="db-1", members=3, **settings)
    with fake_agent({}, monkeypatch) as agent:
        client = Client(Settings(address=agent.address))
        call = SimpleNamespace(client=client, options=Options({"backup": "given"}))
        lifecycle._start(call, SimpleNamespace(database=database))
    error = capsys.readouterr().err
    assert (expected in error, bool(error)) == (True, bool(expected))


@pytest.mark.parametrize("routes", [[], [{"Service": "web"}]])
def test_removing_a_host_that_serves_sites_mentions_dns(routes, monkeypatch):
    with fake_agent({"GET /v1/ingress/routes": routes}, monkeypatch) as agent:
        plan = remove._dns_warning(Client(Settings(address=agent.address)))
    assert ("DNS records" in "".join(plan)) == bool(routes)


@pytest.mark.parametrize("other", ["webhook", "heartbeat"])
def test_a_channel_without_a_heartbeat_cannot_report_an_outage(other, stderr_of):
    routes = {
        "PUT /v1/alerts/channel/ops": {"Namespace": "*", "Type": "webhook"},
        "GET /v1/alerts/channels": [{"Type": other}],
    }
    error = stderr_of(routes, "alerts", "channel", "add", "ops", "https://chat.example/hook")
    assert ("-type heartbeat" in error) == (other != "heartbeat")


@pytest.mark.parametrize(
    ("role", "expected"), [("viewer", "any password"), ("deployer", "every secret")]
)
def test_sharing_a_context_names_the_secrets_that_the_role_can_read(role, expected, stderr_of):
    routes = {
        "GET /v1/namespace/default": {},
        f"PUT /v1/acl/policy/nomadpy-{role}-default": {},
        "PUT /v1/acl/token": {"AccessorID": "a", "SecretID": "s"},
    }
    assert expected in stderr_of(routes, "context", "share", "-role", role, "ann")


@pytest.mark.parametrize("kind", ["client", "certificate"])
def test_a_revoked_client_still_has_the_ingress_keys(kind, stderr_of):
    entry = {"Kind": kind, "Name": "h2", "ID": "a" * 36, "Serial": "1"}
    routes = {"PUT /v1/cluster/revoke": {"Revoked": [entry], "Warnings": []}}
    error = stderr_of(routes, "node", "revoke", "h2")
    assert ("ingress certificate renew" in error) == (kind == "client")


def test_replacing_an_admission_policy_without_its_level_is_reported(stderr_of, tmp_path):
    (path := tmp_path / "a.cel").write_text("true")
    routes = {"PUT /v1/sentinel/policy/a": {}}
    assert stderr_of(routes, "sentinel", "apply", "a", str(path)) == ""
    routes["GET /v1/sentinel/policy/a"] = {"EnforcementLevel": "hard-mandatory"}
    assert "-level hard-mandatory" in stderr_of(routes, "sentinel", "apply", "a", str(path))
    assert stderr_of(routes, "sentinel", "apply", "-level=advisory", "a", str(path)) == ""


@pytest.mark.parametrize(
    ("url", "is_reported"),
    [("http://ci.example/k", True), ("https://ci.example/k", False), ("http://[::1]:80/k", False)],
)
def test_an_identity_provider_without_https_is_reported(url, is_reported, stderr_of):
    method = {"Config": {"JWKSURL": url}}
    routes = {f"{verb} /v1/acl/auth-method/ci": method for verb in ("GET", "PUT")}
    error = stderr_of(routes, "acl", "auth-method", "update", "-json", "-default", "ci")
    assert ("log in as anyone" in error) == is_reported


def test_a_namespace_reports_only_changes_to_its_rules_and_readers(stderr_of, tmp_path):
    before = {"Name": "a"}
    after = before | {"Capabilities": {"EnabledTaskDrivers": ["docker"]}, "SharedWith": ["*"]}
    (path := tmp_path / "a.json").write_text(json.dumps(after))
    routes = {"GET /v1/namespace/a": sequence(before, after), "PUT /v1/namespace": {}}
    error = stderr_of(routes, "namespace", "apply", str(path))
    assert "every namespace can read all" in error
    assert "keep running" in error
    assert stderr_of(routes, "namespace", "apply", str(path)) == ""


@pytest.mark.parametrize(
    ("line", "route", "expected"),
    [
        ("acl auth-method delete a", "DELETE /v1/acl/auth-method/a", "stay valid"),
        ("acl binding-rule delete a", "DELETE /v1/acl/binding-rule/a", "stay valid"),
        ("namespace delete a", "DELETE /v1/namespace/a", "before you reuse it"),
        ("network release 10.64.1.0/24", "PUT /v1/network/release", "the same address"),
    ],
)
def test_a_deletion_names_what_it_leaves_in_effect(line, route, expected, stderr_of):
    assert expected in stderr_of({route: {}}, *line.split())


def test_disabling_the_cluster_network_ends_isolation(stderr_of):
    routes = {f"{verb} /v1/network/configuration": {} for verb in ("GET", "PUT")}
    assert "not isolated" in stderr_of(routes, "network", "disable")


@pytest.mark.parametrize("notes", [(), ("not started: -stopped",)])
def test_a_copied_job_that_starts_runs_in_both_clusters(notes, capsys):
    call = SimpleNamespace(options=Options({}), formatted=lambda _: False)
    migrate._report(call, [Outcome("job", "default", "web", "created", notes)])
    assert ("both clusters" in capsys.readouterr().err) == (not notes)


@pytest.mark.parametrize("uid", [0, 1000])
def test_a_dev_agent_that_runs_as_root_says_who_can_use_it(uid, monkeypatch):
    daemon = importlib.import_module("nomadpy.daemon.main")
    config, messages = load([], {"dev": True}, True), []
    monkeypatch.setattr(daemon.os, "geteuid", lambda: uid)
    monkeypatch.setattr(daemon, "log", SimpleNamespace(warning=messages.append))
    daemon._warn_of_missing_safeguards(config)
    daemon.discard_temporary(config)
    assert len(messages) == (uid == 0)
