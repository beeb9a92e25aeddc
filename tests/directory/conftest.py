"""A dev agent with ACLs, and a directory that tests apply to it."""

import contextlib
import json
import re

import pytest

from nomadpy.api_client.client import Client
from nomadpy.api_client.roles import ensure_policy
from nomadpy.sdk.testing import dev_agent
from tests.support.checkouts import CONFIG
from tests.support.cli.faking import run


@pytest.fixture(scope="module")
def api():
    with dev_agent(CONFIG) as agent, contextlib.closing(Client(agent.settings)) as client:
        yield client


@pytest.fixture(scope="module")
def planner(api):
    """The flag for a token that can change nothing."""
    body = {"Type": "client", "Policies": [ensure_policy(api, "cluster-planner", "default")]}
    return f"-token={api.put('/v1/acl/token', body)['SecretID']}"


class Repository:
    """Every secret in these tests contains "hunter", and no command may print that."""

    def __init__(self, root, name, capsys):
        self.root, self.name, self.capsys = root, name, capsys
        self.path = root / name
        self.path.mkdir()

    def write(self, name, text):
        (self.path / name).parent.mkdir(parents=True, exist_ok=True)
        (self.path / name).write_text(text)

    def declare(self, text):
        self.write("cluster.hcl", f'directory "{self.name}" {{}}\n{text}')

    def secrets(self, **values):
        (self.root / "secrets.json").write_text(json.dumps(values))
        return f"-secrets={self.root / 'secrets.json'}"

    def cli(self, *words, status=0):
        code, out, err = run(self.capsys, *words)
        assert code == status, out + err
        assert "hunter" not in out + err
        return out + err

    def apply(self, *words, status=0):
        return self.cli("cluster", "apply", *words, str(self.path), status=status)

    def plan(self, *words, status):
        """Return the changes by KIND/NAME, without the unchanged objects."""
        printed = self.cli("cluster", "plan", "-json", *words, str(self.path), status=status)
        changes = json.JSONDecoder().raw_decode(printed)[0]["Changes"]
        return {
            f"{row['Kind']}/{row['Name']}": row for row in changes if row["Action"] != "unchanged"
        }

    def actions(self, *words, status):
        return {name: row["Action"] for name, row in self.plan(*words, status=status).items()}


@pytest.fixture
def repository(api, tmp_path, capsys, monkeypatch):
    monkeypatch.setenv("NOMAD_ADDR", api.settings.address)
    monkeypatch.setenv("NOMAD_TOKEN", api.settings.token)
    monkeypatch.setenv("NOMADPY_MONITOR", "false")
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/none")
    return Repository(tmp_path, re.sub(r"[^a-z0-9]", "", tmp_path.name)[4:], capsys)
