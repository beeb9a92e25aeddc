"""-token and NOMAD_TOKEN work with every command that calls an agent."""

import importlib
import pathlib

import pytest

from nomadpy.cli.core.command import Command
from nomadpy.cli.registry import COMMANDS
from tests.support.cli.faking import fake_agent, run

METHOD = ("-type=JWT", "-max-token-ttl=1h", "-token-locality=local", "-config={}")
EXTRA_ARGUMENTS = {
    "stack promote": ["-to-namespace=other"],
    "stack env set": ("-env-file=.env",),
    "env set": ("A=1",),
    "scale": ("a=1",),
    "stack grant": ("shop", "privileged"),
    "cp": ("a:b", "c"),
    "stack cp": ("shop", "a:b", "c"),
    "stack export": ("shop", "exported"),
    "stack scale": ("shop", "a=1"),
    "cluster address": ("-advertise=192.0.2.1",),
    "cluster move-data": ("a", "/mnt/disk"),
    "cluster set": ("a=b",),
    "cluster revoke": ("-serial=ab",),
    "acl auth-method create": ("-name=a", *METHOD),
    "acl auth-method update": METHOD,
    "acl binding-rule create": ("-auth-method=a", "-bind-type=role", "-bind-name=a"),
    "acl role create": ("-name=a", "-policy=a"),
    "export": ("compose", "a"),
    "image push": ("-archive", "a", "a"),
    "import": ("-apply", "compose", "compose.yaml"),
    "ingress login": ("-issuer=https://a", "-client-id=a", "-host=a", "-email-domain=a"),
    "job action": ("-job=a",),
    "job init": ("-list-templates",),
    "job tag apply": ("-name=a",),
    "job tag unset": ("-name=a",),
    "mapreduce": ("-input=abcd", "-output=out", "-mapper=cat", "-reducer=cat"),
    "node config": ("-servers",),
    "node drain": ("-enable", "-yes"),
    "node eligibility": ("-enable",),
    "node meta apply": ("a=b",),
    "operator api": ("-X=GET", "/v1/jobs"),
    "operator fault": ("kill-leader",),
    "operator snapshot save": ("new.snap",),
    "operator raft remove-peer": ("-peer-id=a",),
    "operator raft transfer-leadership": ("-peer-id=a",),
    "postgres import": ("-from-job=a",),
    "postgres scale": ("a", "3"),
    "setup vault": ("-check",),
    "simulate change": ("-node-down=a",),
    "stack deploy": ("-c=compose.yaml",),
    "backup restore": ("-to", "2026-01-01T00:00:00Z"),
    "var set": ("a", "b=c"),
}
NO_OPERAND = {
    "cluster move-data",
    "env set",
    "rollback",
    "scale",
    "cp",
    "stack grant",
    "stack cp",
    "stack export",
    "stack scale",
    "acl token create",
    "backup enable",
    "cluster set",
    "export",
    "import",
    "node config",
    "node meta apply",
    "operator api",
    "operator fault",
    "operator snapshot save",
    "postgres scale",
    "top",
    "var set",
}
OFFLINE = {"operator snapshot inspect", "operator snapshot redact", "operator snapshot state"}
TWO_CLUSTERS = {"migrate-from"}
"""Its own tests give each cluster a different token."""
CONTEXT_ONLY = {"cluster rotate-credentials"}
"""It saves a new token in the context, so it rejects a token from anywhere else."""
FILE_REJECTING_COMMANDS = {
    "namespace apply",
    "quota apply",
    "cluster apply",
    "cluster import-ca",
    "cluster plan",
    "stack apply",
    "image push",
    "ingress middleware apply",
    "kv import",
    "node pool apply",
    "operator snapshot restore",
    "volume create",
    "volume register",
}


def test_every_api_command_sends_the_token(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: pathlib.Path
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("NOMAD_TOKEN", "another")
    (tmp_path / "abcd").write_text('{"ID": "a"}')
    (tmp_path / "compose.yaml").write_text("services: {a: {image: a}}")
    (tmp_path / ".env").write_text("A=1")
    silent = set()
    with fake_agent({}, monkeypatch) as agent:
        for name, entry in COMMANDS.items():
            module = importlib.import_module(f"nomadpy.cli.commands.{entry.module}")
            command: Command = getattr(module, entry.attribute)
            if not command.general:
                continue
            count = 0 if name in NO_OPERAND else max(command.operands[0], command.operands[1] != 0)
            before = len(agent.tokens)
            run(
                capsys,
                *name.split(),
                "-token=secret",
                *EXTRA_ARGUMENTS.get(name, ()),
                *["abcd"] * count,
            )
            if len(agent.tokens) == before:
                silent.add(name)
        assert set(agent.tokens) == {"secret"}
        run(capsys, "job", "status")
        assert agent.tokens[-1] == "another"
    assert silent == OFFLINE | FILE_REJECTING_COMMANDS | TWO_CLUSTERS | CONTEXT_ONLY


def test_a_token_with_invalid_characters_is_rejected_without_being_shown(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with fake_agent({"GET /v1/jobs": []}, monkeypatch) as agent:
        assert run(capsys, "job", "status", "-token= secret\r\n")[0] == 0
        assert agent.tokens == ["secret"]
        for token in ("sec\nret", "s€cret"):
            status, out, err = run(capsys, "job", "status", f"-token={token}")
            assert (status, out) == (1, "")
            assert err == "The token contains invalid characters. Check NOMAD_TOKEN or -token.\n"
