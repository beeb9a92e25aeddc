"""A command that risks data, access or uptime says so when it runs, and is quiet otherwise."""

import json
import sys
from types import SimpleNamespace
from unittest.mock import MagicMock, Mock

import msgspec
import pytest

from nomadpy.api_client import contexts
from nomadpy.api_client.client import Client, Settings
from nomadpy.cli.commands import context_sharing, stack_releases
from nomadpy.cli.commands.cluster.remote import restore
from nomadpy.cli.commands.postgres import lifecycle
from nomadpy.cli.core.flags import Options
from nomadpy.config.load import load
from nomadpy.daemon.process import describe, discard_temporary
from nomadpy.models.cluster.backups import RELAY_ENDPOINT
from nomadpy.models.jobs.job import Job
from nomadpy.postgres.record import Database
from nomadpy.provisioning.host import agent as host_agent
from nomadpy.provisioning.local import init_steps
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
    monkeypatch.setenv("NOMADPY_BACKUP_PASSPHRASE", "p")
    database = Database(name="db", namespace="default", id="db-1", members=3, **settings)
    with fake_agent({}, monkeypatch) as agent:
        client = Client(Settings(address=agent.address))
        call = SimpleNamespace(client=client, options=Options({"backup": "given"}))
        lifecycle._start(call, SimpleNamespace(database=database))
    error = capsys.readouterr().err
    assert (expected in error, bool(error)) == (True, bool(expected))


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


@pytest.mark.parametrize(("phase", "pool"), [("", "workers"), ("", ""), ("trust", "workers")])
def test_starting_a_ca_rotation_names_the_launch_templates_that_it_breaks(phase, pool, stderr_of):
    routes = {
        "GET /v1/cluster/join-tokens": [{"NodePool": pool}],
        "GET /v1/cluster/ca-rotation": {"Phase": phase},
        "PUT /v1/cluster/ca-rotation": {"Phase": "trust"},
    }
    error = stderr_of(routes, "cluster", "rotate-ca", "-detach")
    assert ("cluster token create -pool" in error) == bool(pool and not phase)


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


@pytest.mark.parametrize("limit", [0, -1, 5])
def test_a_quota_of_zero_is_reported_as_unlimited(limit, stderr_of, tmp_path):
    file = tmp_path / "q.hcl"
    file.write_text(f'name = "q"\nlimit {{\nregion_limit {{ allocations = {limit} }}\n}}')
    error = stderr_of({"PUT /v1/quota": {}}, "quota", "apply", str(file))
    assert ("0 is unlimited: Allocations." in error) == (limit == 0)


@pytest.mark.parametrize("flags", [(), ("-force",)])
def test_removing_a_root_key_names_what_stops_working(flags, stderr_of):
    routes = {
        "GET /v1/operator/keyring/keys": [{"KeyID": "k"}],
        "DELETE /v1/operator/keyring/key/k": {},
    }
    error = stderr_of(routes, "operator", "root", "keyring", "remove", *flags, "k")
    assert ("Task certificates" in error, "unreadable" in error) == (True, bool(flags))


@pytest.mark.parametrize("is_terminal", [True, False])
def test_a_person_who_exports_keys_learns_that_they_are_readable(
    is_terminal, stderr_of, monkeypatch
):
    monkeypatch.setattr(sys.stderr, "isatty", lambda: is_terminal)
    routes = {"GET /v1/kv/entries": [{"Key": "a", "Flags": 0, "Value": "YQ=="}]}
    assert ("not encrypted" in stderr_of(routes, "kv", "export")) == is_terminal


@pytest.mark.parametrize(
    ("runner", "directory", "warns"),
    [("self-hosted", "", True), ("self-hosted", "/run/job", False), ("github-hosted", "", False)],
)
def test_a_context_that_stays_on_a_runner_is_reported(
    runner, directory, warns, monkeypatch, capsys
):
    monkeypatch.setenv("RUNNER_ENVIRONMENT", runner)
    monkeypatch.setenv("NOMADPY_CONFIG_DIR", directory)
    monkeypatch.delenv("CI_SHARED_ENVIRONMENT", raising=False)
    for name in ("read_file", "from_settings", "verify_and_save"):
        monkeypatch.setattr(context_sharing, name, Mock())
    monkeypatch.setattr(context_sharing, "_decode", lambda _: (Mock(), None, ""))
    context_sharing.import_.function(SimpleNamespace(operand=lambda: "-", options=Options({})))
    assert ("later jobs on this runner" in capsys.readouterr().err) == warns


def mocked(monkeypatch, module, names, **results):
    """Replace a module's helpers. Each of `results` returns its value."""
    for name in names.split():
        monkeypatch.setattr(module, name, MagicMock())
    for name, value in results.items():
        monkeypatch.setattr(module, name, MagicMock(return_value=value))


def test_a_restore_names_the_contexts_that_point_at_the_old_hosts(monkeypatch, capsys):
    ours, other = (
        f"-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n" for text in "AB"
    )
    for name, host, ca_pem in (
        ("restored", "new", ours),
        ("same", "new", ours),
        ("prod", "old", other + ours),
        ("unrelated", "elsewhere", other),
    ):
        contexts.save_context(contexts.Context(name, f"https://{host}.invalid", ca_pem=ca_pem))
    journal = SimpleNamespace(parts=[], is_rehearsal=False)
    restore._print_result(journal, Mock(**{"settings.context": "restored"}), [])
    error = capsys.readouterr().err
    assert (error.count("context delete"), "context delete prod" in error) == (1, True)


@pytest.mark.parametrize("over_ssh", [True, False])
def test_setup_over_ssh_creates_no_join_token(over_ssh, monkeypatch):
    monkeypatch.setenv("NOMADPY_SETUP_OVER_SSH", "")
    if over_ssh:  # Run the launcher's own statement.
        exec("\n".join(host_agent._CLI.splitlines()[:2]).replace("sys.stdout =", "#"))
    names = (
        "Plan _check_has_no_other_state make_folders describe_adoption preflight _admin_secret running start "
        "wait_for_leader _bootstrap _store_ca remove_file report_network how_it_runs"
    )
    node = MagicMock()
    mocked(monkeypatch, init_steps, names, member=None, Member=node)
    init_steps.create_cluster(Mock(), Mock(), as_service=True)
    assert node.client.return_value.put.called != over_ssh


@pytest.mark.parametrize("read_only", [True, False])
def test_a_rollback_says_that_volumes_keep_their_data(read_only, monkeypatch, capsys):
    task = {
        "Name": "t",
        "VolumeMounts": [{"Volume": "v", "Destination": "/d", "ReadOnly": read_only}],
    }
    group = {"Tasks": [task], "Volumes": {"v": {"Name": "v", "Type": "host", "Source": "data"}}}
    plan = Mock(**{"state.specs": [msgspec.convert({"TaskGroups": [group]}, Job)]})
    plan.scope.runs_migrations = False
    mocked(
        monkeypatch,
        stack_releases,
        "show_plan Deployer warn_of_pending",
        follow_stack=0,
        conclude=0,
    )
    stack_releases._roll_back(Mock(options=Options({})), plan)
    assert ("keep their current data" in capsys.readouterr().out) != read_only


def test_a_dev_agent_says_if_its_data_is_temporary(tmp_path):
    for flags in ({}, {"data_dir": str(tmp_path)}):
        config = load([], {"dev": True, **flags}, True)
        rows = dict(describe(MagicMock(config=config)))
        discard_temporary(config)
        assert ("deleted on exit" in rows.get("Data", "")) != bool(flags)
