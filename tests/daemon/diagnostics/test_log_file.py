"""The agent's log file: contents, rotation and access."""

import logging
from pathlib import Path

import pytest

from nomadpy.config.load import load_text
from nomadpy.config.model import Config
from nomadpy.daemon.diagnostics.log_file import LogFile, log_path, open_log_file
from nomadpy.runtime import logs
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.errors import ConfigError
from nomadpy.runtime.files.rotating_file import RotatingFile
from tests.support.agent_process import AgentProcess


@pytest.mark.slow
def test_an_agent_writes_and_exports_its_log_file(tmp_path: Path) -> None:
    path = tmp_path / "logs" / "agent.log"
    with AgentProcess(tmp_path, f'log_file = "{path}"\n', "-dev") as agent:
        agent.until_ready()
        node_id = agent.get("/v1/agent/self")["stats"]["client"]["node_id"]
        for where in ("", "&server_id=leader", f"&node_id={node_id}"):
            sent = agent.get(f"/v1/agent/monitor/export?on_disk=true&plain=true{where}")
            assert b"leadership acquired" in sent
            assert path.read_bytes().startswith(sent)
        for line in path.read_text().splitlines():
            assert line in agent.output
        rejected = (
            "",
            "?on_disk=true&follow=true",
            "?service_name=nomad",
            f"?on_disk=true&node_id={node_id}&server_id=leader",
        )
        for query in rejected:
            assert agent.get(f"/v1/agent/monitor/export{query}") is None


def config_of(text: str = "") -> Config:
    return load_text(f'data_dir = "/x"\nserver {{\n  enabled = true\n}}\n{text}')


def test_a_directory_gets_the_default_file_name(tmp_path: Path) -> None:
    for setting, path in (
        (f"{tmp_path}/new/", tmp_path / "new" / "nomad.log"),
        (f"{tmp_path}", tmp_path / "nomad.log"),
        (f"{tmp_path}/x.log", tmp_path / "x.log"),
    ):
        assert log_path(config_of(f'log_file = "{setting}"')) == path
    assert log_path(config_of()) is None


def test_a_file_that_cannot_be_opened_is_named(tmp_path: Path) -> None:
    (tmp_path / "taken").write_text("")
    config = config_of(f'log_file = "{tmp_path}/taken/agent.log"')
    with pytest.raises(ConfigError, match=r"config\.hcl:5: cannot open the log file .*agent\.log"):
        open_log_file(config, SystemClock())


def test_a_full_disk_is_reported_once_and_affects_only_the_file(
    capsys: pytest.CaptureFixture[str],
) -> None:
    class FullDiskFile:
        def __init__(self) -> None:
            self.full, self.lines = True, []

        def write(self, line: bytes) -> None:
            if self.full:
                raise OSError(28, "No space left on device")
            self.lines.append(line)

    file = FullDiskFile()
    handler = LogFile(file)  # type: ignore[arg-type]
    handler.setFormatter(logs.TextFormatter())
    record = logging.makeLogRecord(
        {"name": "nomadpy.x", "msg": "hello", "levelno": 20, "levelname": "INFO"}
    )
    handler.handle(record)
    handler.handle(record)
    assert capsys.readouterr().err.count("No space left on device") == 1
    file.full = False
    handler.handle(record)
    assert file.lines[0].endswith(b"x: hello\n")


@pytest.mark.parametrize(("keep", "remaining"), [(0, 4), (2, 3), (-1, 1)])
def test_old_files_are_retained_as_configured(tmp_path: Path, keep: int, remaining: int) -> None:
    file = RotatingFile(tmp_path / "a.log", SystemClock(), max_bytes=3, keep=keep)
    for _ in range(4):
        file.write(b"xyz")
    file.close()
    assert len(list(tmp_path.iterdir())) == remaining


def test_rotation_leaves_the_log_of_another_agent_alone(tmp_path: Path) -> None:
    (tmp_path / "a-2.log").touch()
    file = RotatingFile(tmp_path / "a.log", SystemClock(), max_bytes=3, keep=-1)
    file.write(b"one")
    file.write(b"two")
    file.close()
    assert (tmp_path / "a-2.log").exists()


def test_logging_continues_after_a_failed_rotation(tmp_path: Path) -> None:
    path = tmp_path / "logs/a.log"
    file = RotatingFile(path, SystemClock(), max_bytes=3)
    file.write(b"one")
    path.parent.rename(tmp_path / "moved")
    with pytest.raises(FileNotFoundError):
        file.write(b"two")
    path.parent.mkdir()
    file.write(b"end")
    file.close()
    assert path.read_bytes() == b"end"
