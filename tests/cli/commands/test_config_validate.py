"""`config validate` detects each file's type from its content."""

import pathlib

import pytest

from tests.support.cli.faking import run

CONFIG = pathlib.Path(__file__).parents[3] / "config"
POLICY = 'namespace "default" {\n  policy = "read"\n}\n'
NAMESPACE = 'name = "a"\ndescription = "b"\n'


def test_each_file_is_validated_by_its_type(
    tmp_path: pathlib.Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    for line in ("job init", "quota init", "node pool init", "var init", "volume init"):
        assert run(capsys, *line.split(), line.split()[-2] + ".hcl")[0] == 0
    for line in ("quota init -json", "volume init -json", "var init -out=json"):
        assert run(capsys, *line.split(), line.split()[0] + ".json")[0] == 0
    (tmp_path / "policy.hcl").write_text(POLICY)
    (tmp_path / "namespace.hcl").write_text(NAMESPACE)
    files = sorted(path.name for path in tmp_path.iterdir())
    status, out, err = run(capsys, "config", "validate", *files, str(CONFIG / "client.hcl"))
    assert (status, err) == (0, "")
    kinds = dict(line.split(" is a valid ") for line in out.splitlines() if " is a valid " in line)
    assert kinds == {
        "job.hcl": "job",
        "namespace.hcl": "namespace",
        "policy.hcl": "policy",
        "pool.hcl": "node pool",
        "quota.hcl": "quota",
        "quota.json": "quota",
        "var.hcl": "variable",
        "var.json": "variable",
        "volume.hcl": "volume",
        "volume.json": "volume",
    }
    assert "Configuration is valid!" in out


def test_every_error_is_reported(
    tmp_path: pathlib.Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "policy.hcl").write_text(POLICY.replace("read", "raed"))
    (tmp_path / "namespace.hcl").write_text(NAMESPACE + "qouta = 1\n")
    (tmp_path / "agent.hcl").write_text("log_levl = 1\n")
    files = ("policy.hcl", "namespace.hcl", "agent.hcl")
    status, out, err = run(capsys, "config", "validate", *files)
    assert (status, out) == (1, "")
    for words in ("policy.hcl:2,", "namespace.hcl:3,", 'Did you mean "log_level"?'):
        assert words in err


def test_indentation_does_not_decide_what_a_file_is(
    tmp_path: pathlib.Path, capsys: pytest.CaptureFixture[str]
) -> None:
    flat, indented = tmp_path / "agent.hcl", tmp_path / "pool.hcl"
    flat.write_text('client {\nnode_pool = "gpu"\n}\n')
    indented.write_text('  node_pool "gpu" {}\n')
    files = map(str, (CONFIG / "client.hcl", flat, indented))
    status, out, err = run(capsys, "config", "validate", *files)
    assert (status, err) == (0, "")
    assert f"{indented} is a valid node pool" in out
