"""git passes the key's path to a shell, and that path contains the task name."""

import os

import pytest

from nomadpy.agent.artifact import git
from nomadpy.agent.artifact.settings import ArtifactError, ArtifactSettings
from nomadpy.agent.artifact.source import parse


@pytest.mark.real_time
async def test_the_path_of_the_key_reaches_ssh_as_one_word(tmp_path, monkeypatch):
    ssh = tmp_path / "ssh"
    ssh.write_text(
        '#!/bin/sh\nprintf "%s\\n" "$@" > "$0.arguments"\necho Unknown host key. >&2\nexit 1\n'
    )
    ssh.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    task = tmp_path / "it's $(echo a) task"
    task.mkdir()
    source = parse("git::ssh://git@127.0.0.1/repository", {"sshkey": "a2V5"})
    with pytest.raises(ArtifactError, match=r"Unknown host key\. fatal: "):
        await git.fetch(source, task / "checkout", ArtifactSettings(denied=()))
    assert str(task / "ssh-key") in (tmp_path / "ssh.arguments").read_text().splitlines()
