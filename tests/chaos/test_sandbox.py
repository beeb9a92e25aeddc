"""The limits of a chaos preview, and a project's saved options, without a cluster."""

import pytest

from nomadpy.api_client.errors import CliError
from nomadpy.chaos.sandbox import check_commands, check_variables, new_sandbox
from nomadpy.chaos.saved_options import read_saved_options
from nomadpy.importers.inputs import Sandbox
from nomadpy.models.jobs.preview import preview_name
from nomadpy.models.network.policy import Profile, may_connect
from nomadpy.runtime.entropy import SeededEntropy


@pytest.mark.parametrize("project", ["a", "ninechars-b", "a-project-with-a-long-name"])
def test_a_preview_is_limited_to_the_jobs_that_it_lists(project):
    def reaches(branch, *listed):
        job = f"{preview_name(project, branch)}-web"
        source = Profile(namespace="default", job=job, egress=(), allow_from=listed)
        return may_connect(source, Profile(namespace="default", job="db"), isolated=True)

    assert not reaches("chaos-0123abcd")
    assert reaches("chaos-0123abcd", "default/db")
    assert not reaches("login")
    assert reaches("login", "default/db")


@pytest.mark.parametrize(
    "command",
    ["./load.sh", "curl $CHAOS_URL https://Shop.example/", "curl $CHAOS_URL ${CHAOS_HOST}:8080"],
)
def test_a_command_that_may_reach_production_is_rejected(command):
    sandbox = Sandbox(first_port=12000, host_names={"shop.example"}, ports={8080: 12000})
    check_commands({"-traffic": "curl $CHAOS_HOST:$CHAOS_PORT_8080"}, sandbox)
    with pytest.raises(CliError, match="could reach production"):
        check_commands({"-traffic": command}, sandbox)


def test_an_unknown_address_variable_is_rejected():
    with pytest.raises(CliError, match="has only CHAOS_PORT_5432"):
        check_variables({"-write": 'psql -p "$CHAOS_PORT_5433"'}, {"CHAOS_PORT_5432": "12000"})


@pytest.mark.parametrize("entry", ["", "*", "db:5432", "192.0.2.1/8", "::1"])
def test_an_invalid_exception_is_rejected(entry):
    with pytest.raises(CliError, match="must be a job ID"):
        new_sandbox([entry], SeededEntropy("1"))


def test_a_saved_replay_keeps_its_number_and_can_have_a_comment(tmp_path):
    path = tmp_path / "saved.yaml"
    path.write_text("replay:\n- 'drop=web/db COMMIT #2' #17\n- kill=web/db COMMIT # see #17\n")
    replays = read_saved_options(str(path), {})["replay"]
    assert replays == ["drop=web/db COMMIT #2", "kill=web/db COMMIT"]


def test_flags_replace_saved_options(tmp_path, monkeypatch):
    monkeypatch.setenv("KEY", "secret")
    path = tmp_path / "saved.yaml"
    path.write_text("\ufeffprobe: /a\r\nrate: 5\r\nfault: [cut]\r\nheader: 'X-Key: ${KEY}'\r\n")
    saved = read_saved_options(str(path), {"rate": "1", "schedule": "cut=db@1s"})
    assert saved == {"probe": ["/a"], "header": ["X-Key: secret"]}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("probes: /a", "is not an option"),
        ("'yes': true", "is not an option"),
        ("preview:", "is missing"),
        ("require:\n- kill: errors = 0", "must be in quotes"),
        ("replay:\n- drop=web/db COMMIT #2", "must be in quotes"),
        ("cookie: a=${NO_SUCH_VARIABLE}", "needs the environment variable"),
        ("- /a", "must be a map"),
    ],
)
def test_invalid_saved_options_are_rejected(tmp_path, text, message):
    path = tmp_path / "saved.yaml"
    path.write_text(text)
    with pytest.raises(CliError, match=message):
        read_saved_options(str(path), {})
