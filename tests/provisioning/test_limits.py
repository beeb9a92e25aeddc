"""Limits on the SSH settings that commands accept and save."""

from types import SimpleNamespace

import pytest

from nomadpy.api_client import contexts
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.api_client.logins import private_directory, saved_login
from nomadpy.cli.commands.cluster.remote.run import upgrade_hosts
from nomadpy.cli.core.flags import Options
from nomadpy.cli.core.ssh_options import ssh_arguments


def test_ssh_options_are_limited_in_number_and_length():
    assert len(ssh_arguments(Options({"ssh-option": ["a" * 4096] * 32}))) == 32
    for given in (["a=b"] * 33, ["a" * 4097], [""]):
        with pytest.raises(UsageError, match="-ssh-option"):
            ssh_arguments(Options({"ssh-option": given}))


def test_an_upgrade_waits_at_most_a_day_for_a_host():
    with pytest.raises(UsageError, match="at most 24h"):
        upgrade_hosts(SimpleNamespace(options=Options({"timeout": "25h"})))


def test_a_context_with_an_oversized_ssh_destination_is_rejected():
    with pytest.raises(CliError, match="1,024 characters"):
        contexts.validate(contexts.Context("a", "http://127.0.0.1:4646", ssh="h" * 1025))


@pytest.mark.parametrize(("size", "message"), [(1 << 20, "is invalid"), (5 << 20, "than 4 MiB")])
def test_a_deeply_nested_or_oversized_saved_login_is_rejected(tmp_path, monkeypatch, size, message):
    monkeypatch.setenv("NOMADPY_CONFIG_DIR", str(tmp_path))
    (private_directory("hosts") / "a.json").write_text("[" * size)
    with pytest.raises(CliError, match=message):
        saved_login("a")


def test_an_oversized_contexts_file_is_not_reported_as_a_syntax_error(tmp_path, monkeypatch):
    monkeypatch.setenv("NOMADPY_CONFIG_DIR", str(tmp_path))
    (tmp_path / "contexts.json").touch(0o600)
    (tmp_path / "contexts.json").write_text('{"contexts": {}' + " " * (4 << 20) + "}")
    with pytest.raises(CliError, match=r"up to 4 MiB\)\. Fix"):
        contexts.list_contexts()
