"""A new user's typical mistakes each produce the cause and a next step within 15 seconds, and that step works.

Every correction is built from the message. Run with -s to see the messages and times.
"""

import os
import re
import shlex
import signal
import subprocess
import sys
import threading
import time
from typing import NamedTuple

import pytest

from tests.support.agent_process import AgentProcess

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

LIMIT_S = 15
TIMEOUT_S = 120
JARGON = re.compile(r"errors? occurred|Errno|Traceback|\d\.\d{4,}s|is failing")
JOB = """
job "NAME" {
  datacenters = ["dc1"]
  group "app" {
    count = 1
    update { min_healthy_time = "1s" }
    network {
      port "http" { to = 80 }
    }
    service {
      name = "NAME"
      port = "http"
      check {
        name     = "alive"
        type     = "http"
        path     = "/hostname"
        interval = "30s"
        timeout  = "2s"
      }
    }
    task "server" {
      driver       = "docker"
      kill_timeout = "1s"
      env { NOTE = "none" }
      config {
        image = "IMAGE"
        ports = ["http"]
        command = "httpd"
        args = ["-f", "-h", "/etc", "-p", "0.0.0.0:80"]
      }
      resources { memory = 64 }
    }
  }
}
"""
COMMAND = JOB[JOB.index("command =") : JOB.index("\n      }\n      resources")]
ALLOCATE = 'command = "sh"\nargs = ["-c", "dd if=/dev/zero of=/dev/null bs=90M count=1 && exec httpd -f -h /etc"]'


class FileMistake(NamedTuple):
    """`wrong` replaces `right` in JOB. Then `fix`, expanded with the groups of `message`, replaces `target` or `wrong`."""

    right: str
    wrong: str
    message: str
    fix: str = r"\1"
    target: str = ""


IN_FILES = {
    "docker-port-syntax": FileMistake('["http"]', '["8080:80"]', r'"8080:80" in ports is not a port label.*to = 80.*ports = (\S+)'),
    "port-label-typo": FileMistake('["http"]', '["htp"]', r'"htp" in ports is not a port label.*mean (".*")', r"[\1]"),
    "port-variable-typo": FileMistake(":80", ":${NOMAD_PORT_htp}", r'"NOMAD_PORT_htp" is not set.*mean "(.*)"', target="htp"),
    "port-not-published": FileMistake('["http"]', "[]", r'listens on 0.0.0.0:80: add (".*") to ports', r"[\1]"),
    "wrong-container-port": FileMistake("to = 80", "to = 8080", r"listens on 0.0.0.0:80, not on port 8080: set (to = \d+)"),
    "listens-on-loopback": FileMistake("0.0.0.0", "127.0.0.1", r"listens on 127.0.0.1:80: make it listen on ([\d.]+)"),
    "arguments-in-command": FileMistake(COMMAND, 'command = "httpd -f -h /etc"', r"not split into words.*write (command.*) and (args.*)", r"\1\n\2"),
    "missing-executable": FileMistake('"httpd"', '"htpd"', r"(?s)htpd.*not found.*Set `(command)`.*Stopped monitoring", r'\1 = "httpd"', 'command = "htpd"'),
    "out-of-memory": FileMistake(COMMAND, ALLOCATE, r"out of memory.*limit of 64.*raise (memory)", r"\1 = 256", "memory = 64"),
    "memory-with-unit": FileMistake("memory = 64", 'memory = "512MB"', r"without a unit. Write (memory = 512)"),
    "duration-without-unit": FileMistake('min_healthy_time = "1s"', "min_healthy_time = 10", r":6: .*nanoseconds.*write (.*)"),
    "shell-syntax": FileMistake("none", "${HOME:-x}", r"shell syntax.*writing (\S+) instead", target="${"),
    "attribute-typo": FileMistake("count", "cuont", r'"cuont".*mean "(\w+)"'),
    "driver-option-typo": FileMistake("args =", "arg =", r"unknown key 'arg'.*mean \"(\w+)\"", r"\1 ="),
    "driver-typo": FileMistake('"docker"', '"dokcer"', r'"dokcer" is not built in.*use driver = ("\w+")'),
    "unknown-datacenter": FileMistake("dc1", "east", r'Suggested fix: .*datacenter.*(dc1)'),
}  # fmt: skip
ON_COMMAND_LINES = {
    "node list": (r"Did you mean `nomadpy (.*)`", r"\1"),
    "job delete example": (r"Did you mean `nomadpy (.*)`", r"\1 example"),
    "job status exmaple": (r'No job.*Did you mean "(.*)"', r"job status \1"),
    "logs exmaple": (r'No allocation.*Did you mean "(.*)"', r"logs \1"),
    "exec -namespace shop example true": (r"another namespace, add (.*)", r"exec \1 example true"),
    "alloc restart example": (r"matches multiple allocations.*\n\n.*\n(\w+)", r"alloc restart \1"),
    "node status db11x": (r'No node.*Did you mean "(.*)"', r"node status \1"),
    "job logs -sterr example": (r"not defined.*did you mean (-\w+)", r"job logs \1 -n 1 example"),
    "var put app user=bob": (r"keep the others, use `(.*?)`", r"\1 app user=bob"),
}


class Terminal:
    def __init__(self, directory, address):
        self.directory = directory
        self._environment = {**os.environ, "NOMAD_ADDR": address}

    def start(self, line):
        return subprocess.Popen(
            [sys.executable, "-m", "nomadpy", *shlex.split(line)],
            cwd=self.directory,
            env=self._environment,
            text=True,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )

    def succeed(self, line):
        process = self.start(line)
        try:
            output = process.communicate(timeout=TIMEOUT_S)[0]
        finally:
            process.kill()
        assert process.returncode == 0, output
        return output

    def read_until(self, line, message):
        """Run a command until it prints the message. Returns the match and the elapsed seconds."""
        started_s, output, match = time.monotonic(), "", None
        with self.start(line) as process:
            timer = threading.Timer(TIMEOUT_S, process.kill)
            timer.start()
            while not match and (text := process.stdout.readline()):
                output += text
                match = re.search(message, output)
            elapsed_s = time.monotonic() - started_s
            timer.cancel()
            process.kill()
        sys.stdout.write(f"\n{elapsed_s:.1f}s: nomadpy {line}\n{output}")
        assert match, output
        assert not JARGON.search(output)
        return match, elapsed_s


@pytest.fixture(scope="module")
def terminal(tmp_path_factory, docker):
    directory = tmp_path_factory.mktemp("mistakes")
    config = f'plugin "docker" {{\n config {{\n endpoint = "{docker.endpoint}"\n gc {{ image = false }}\n }}\n}}\n'
    with AgentProcess(directory, config, "-dev", "-node", "db1") as agent:
        try:
            agent.until_ready()
            terminal = Terminal(directory, f"http://127.0.0.1:{agent.http}")
            for line in ("job init", "namespace apply shop", "var put app user=ann password=kept"):
                terminal.succeed(line)
            yield terminal
        finally:
            agent.signal(signal.SIGTERM)
            agent.exit_code()


@pytest.mark.parametrize("name", IN_FILES)
def test_a_mistake_in_a_job_file_is_explained(terminal, image, name):
    mistake, file = IN_FILES[name], terminal.directory / f"{name}.hcl"
    text = JOB.replace(mistake.right, mistake.wrong).replace("NAME", name).replace("IMAGE", image)
    file.write_text(text)
    match, elapsed_s = terminal.read_until(f"job run {file.name}", mistake.message)

    file.write_text(text.replace(mistake.target or mistake.wrong, match.expand(mistake.fix)))
    output = terminal.succeed(f"job run {file.name}")
    terminal.succeed(f"job stop -purge -detach {name}")
    assert "Warnings" not in output
    assert "\nURLs\nhttp://127.0.0.1:" in output
    assert elapsed_s < LIMIT_S


@pytest.mark.parametrize("line", ON_COMMAND_LINES)
def test_a_mistake_on_the_command_line_is_explained(terminal, line):
    terminal.succeed("job run example.nomad.hcl")
    message, next_step = ON_COMMAND_LINES[line]
    match, elapsed_s = terminal.read_until(line, message)
    terminal.succeed(match.expand(next_step))
    assert terminal.succeed("var get -item password app").strip() == "kept"
    assert elapsed_s < LIMIT_S
