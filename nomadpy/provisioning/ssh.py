"""Run the operations of the `host` package as root on another machine, through the user's own `ssh`.

One connection serves a whole command, so the user logs in once. The remote command line is constant: code, arguments and
secrets all travel on standard input.
"""

import base64
import collections
import contextlib
import getpass
import json
import re
import shlex
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote, unquote

import msgspec

from nomadpy.api_client.errors import CliError
from nomadpy.api_client.logins import Login, ssh_configuration
from nomadpy.provisioning import host
from nomadpy.provisioning.host import layers
from nomadpy.provisioning.host.process import Detail
from nomadpy.provisioning.progress import LOGGED
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.printable import size

_OPTIONS = (
    "-T",
    "-oServerAliveInterval=10",
    "-oServerAliveCountMax=6",
    # As with scp, settings for the user's interactive logins do not apply.
    "-oRemoteCommand=none",
    "-oClearAllForwardings=yes",
)
_SSH_FAILED = 255
_PROBE_TIMEOUT_S = 8
"""Linux sends at least four SYN packets in this time."""
_RECONNECT_DELAYS_S = (1, 5, 15)
_MAX_LINE_BYTES = 1 << 20
_CHUNK_BYTES = 256 << 10
_READY, _PASSWORD = "nomadpy-is-ready", "nomadpy-needs-password"
_NO_PYTHON, _SEND = "nomadpy-needs-python", "nomadpy-awaits-archive"
_DESTINATION = re.compile(
    r"(?:ssh://)?(?:(?P<user>\w[\w.@+\\-]{0,127})@)?"
    r"(?:(?P<host>\w[\w.-]{0,252}|\[[\da-fA-F:.]{2,45}\])(?P<port>:\d{1,5})?|(?P<ipv6>(?=.*:.*:)[\da-fA-F:.]{2,45}))",
    re.ASCII,
)
_START = f'import json, sys; print("{_READY}", flush=True); exec(json.loads(sys.stdin.buffer.readline()))'
_GET_PYTHON = (
    f'echo "{_NO_PYTHON} $(uname -m)"; read -r script; eval "$(echo "$script" | base64 -d)"'
)
_SHELL = (
    f"exec 2>&1; set -- sh -c {shlex.quote(_GET_PYTHON)}; "
    f"for python in /usr/bin/python3 python3 /opt/nomadpy/bin/python {layers.RUNTIMES}/*/bin/python; do "
    'if $python -IBc "import ssl, sys; sys.exit(sys.version_info < (3, 11))" 2>/dev/null; then '
    f'set -- "$(command -v $python)" -I -c {shlex.quote(_START)}; break; fi; done; '
    f'[ "$(id -u)" = 0 ] || set -- sudo -H -S -p "$(printf "{_PASSWORD}\n ")" "$@"; exec "$@"'
)
_LOADER = """import sys
package = sys.modules[{package!r}] = type(sys)({package!r})
for name, source in {sources!r}.items():
    module = type(sys)(package.__name__ + "." + name)
    sys.modules[module.__name__] = vars(package)[name] = module
    exec(compile(source, name + ".py", "exec"), vars(module))
"""


def parse_destination(text: str) -> str:
    """Convert [USER@]HOST[:PORT] to the form that `ssh` accepts. Raises CliError."""
    if not (parts := _DESTINATION.fullmatch(unquote(text) if text.startswith("ssh://") else text)):
        raise CliError(
            f"Invalid SSH destination {text[:100]!r}. Use USER@HOST, USER@HOST:PORT, or a name from ~/.ssh/config."
        )
    user, name = parts["user"] or "", parts["host"] or parts["ipv6"]
    if parts["port"]:
        # In a URL, ssh ends the username at the first @, and reads + as a space.
        return f"ssh://{user and quote(user) + '@'}{name}{parts['port']}"
    return (user and f"{user}@") + name.strip("[]")


def host_source(module: str) -> str:
    """Return the source code of a module in the `host` package."""
    return Path(host.__file__).with_name(f"{module}.py").read_text("utf-8")


def host_program(call: str) -> str:
    """Return a script that loads the `host` package from its own text, and then calls one of its functions."""
    sources = {name: host_source(name) for name in host.MODULES}
    return _LOADER.format(package=host.__name__, sources=sources) + f"package.{call}\n"


def unpack_script() -> str:
    """Return the shell function that unpacks a layer."""
    return Path(host.__file__).with_name("unpack.sh").read_text("utf-8")


class FirstPython(NamedTuple):
    """Where a host that has no Python gets it: from an archive of the layer, or else from a channel."""

    layer: layers.Layer
    archive: bytes = b""
    channel: str = ""


class Session:
    """A connection to one host, which opens on first use and again if it drops."""

    def __init__(
        self, destination: str, options: Sequence[str], output: Callable[[str], None]
    ) -> None:
        """options: arguments for `ssh`. output: prints a line of progress."""
        self.destination, self.options = parse_destination(destination), tuple(options)
        self._output = output
        self._process: subprocess.Popen[bytes] | None = None
        self._other_output = collections.deque[str](maxlen=15)
        self._password: str | None = None
        self._may_reconnect = False
        self._is_closed = False
        self._machine_without_python: str | None = None

    def report(self, text: str) -> None:
        """Print progress under this host's name, except for that of transfers."""
        if isinstance(text, Detail) and text.fraction is not None:
            return
        for line in text.splitlines():
            self._output(f"[{self.destination}] {line}")

    def prompting(self) -> contextlib.AbstractContextManager[None]:
        """Return the context for a block in which ssh or sudo may prompt."""
        return contextlib.nullcontext()

    def first_python(self, machine: str) -> FirstPython:
        """Return the Python for a host of this architecture that has none. Raises CliError."""
        raise CliError(
            f"{self.destination} ({machine}) has no Python, and nomadpy is not installed."
        )

    def log_in(self) -> None:
        """Open the connection now, with any prompts that it needs. Raises CliError."""
        if self._process is None:
            with self.prompting():
                self._connect()

    def call(self, operation: str, **arguments: object) -> Any:
        """Run an operation once and return its result. Raises CliError, with `unreachable` set if the outcome is unknown."""
        request = {"id": SystemEntropy().uuid(), "operation": operation, "arguments": arguments}
        for delay_s in _RECONNECT_DELAYS_S:
            try:
                return self._exchange(request)
            except CliError as error:
                if not (error.unreachable and self._may_reconnect) or self._is_closed:
                    raise
            self.report("Lost the connection. Reconnecting")
            time.sleep(delay_s)  # noqa: TID251
        return self._exchange(request)

    def probe(self, operation: str, **arguments: object) -> Any:
        """Try an idempotent operation on a new connection. If the host is unreachable, print nothing and return None."""
        request = {"id": SystemEntropy().uuid(), "operation": operation, "arguments": arguments}
        self.disconnect()
        try:
            self._connect_if_up()
            return self._exchange(request)
        except CliError as error:
            if not error.unreachable:
                raise
            return None
        finally:
            self.disconnect()

    def hostname(self) -> str:
        """Return the name or address that the destination stands for in the user's SSH configuration."""
        settings = ssh_configuration(Login(self.destination, self.options))
        return settings.get("hostname") or self.destination.rpartition("@")[2]

    def close(self) -> None:
        """Disconnect permanently. The host finishes an operation that is in progress."""
        self._is_closed = True
        self.disconnect()

    def disconnect(self) -> None:
        """Drop the connection. The next operation opens another."""
        process, self._process = self._process, None
        if process:
            process.terminate()
            _reap(process)

    def _exchange(self, request: dict[str, Any]) -> Any:
        if self._is_closed:
            raise CliError(f"The connection to {self.destination} is closed.")
        if (process := self._process) is None:
            with self.prompting():
                process = self._connect()
        if self._machine_without_python is not None:
            self._provide_python(process, self._machine_without_python)
        arguments = dict(request["arguments"])
        content = arguments.pop("content", None)
        request = request | {"arguments": arguments, "content_bytes": content and len(content)}
        _write_line(process, json.dumps(request, default=msgspec.to_builtins))
        _write(process, content or b"", self.report)
        while True:
            line = self._read(process)
            try:
                message = json.loads(line)
            except ValueError:
                message = None
            match message:
                case {"progress": str(text)}:
                    self.report(text)
                case {"detail": str(text), "fraction": None | float() as fraction}:
                    self.report(Detail(text, fraction))
                case {"result": result}:
                    return result
                case {"error": text}:
                    raise CliError(f"{self.destination}: {text}")
                case _:
                    self._other_output.append(line)

    def _connect_if_up(self) -> None:
        """Give up early only if TCP does not connect. An overloaded host's kernel responds long before its sshd does."""
        with tempfile.TemporaryFile() as errors:
            try:
                self._connect(stderr=errors.fileno(), timeout_s=_PROBE_TIMEOUT_S)
            except CliError as error:
                errors.seek(0)
                if not error.unreachable or b"ssh: connect to host" in errors.read(_MAX_LINE_BYTES):
                    raise
                self._connect(stderr=subprocess.DEVNULL)

    def _connect(self, stderr: int | None = None, timeout_s: int = 30) -> subprocess.Popen[bytes]:
        # ssh uses the first value of each option, so the user's come first.
        command = [
            "ssh",
            *self.options,
            f"-oConnectTimeout={timeout_s}",
            *_OPTIONS,
            "--",
            self.destination,
        ]
        try:
            process = self._process = subprocess.Popen(
                [*command, shlex.join(["sh", "-c", _SHELL])],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=stderr,
            )
        except OSError as error:
            raise CliError(
                f"Cannot run ssh: {error.strerror}. Install the OpenSSH client."
            ) from error
        remembered = self._password
        while not (line := self._read(process)).endswith(_READY) and _NO_PYTHON not in line:
            if line.endswith(_PASSWORD):
                self._password, remembered = remembered or self._prompt(), None
                _write_line(process, self._password)
            else:
                self._other_output.append(line)
        self._other_output.clear()
        self._may_reconnect = True
        if line.endswith(_READY):
            self._start_serving(process)
        else:
            # Logins run one at a time, so the download waits for the first operation.
            self._machine_without_python = line.rpartition(" ")[2]
        return process

    def _start_serving(self, process: subprocess.Popen[bytes]) -> None:
        self._machine_without_python = None
        _write_line(process, json.dumps(host_program("serve.main()")))

    def _provide_python(self, process: subprocess.Popen[bytes], machine: str) -> None:
        layer, archive, channel = self.first_python(machine)
        directory = layers.RUNTIMES / layer.name
        self.report(f"This host has no usable Python. Installing ours in {directory}")
        unpack = shlex.join(["unpack", str(directory), channel, layer.packages])
        if archive:
            unpack = f"echo {_SEND}; head -c {len(archive)} | unpack {directory}"
        start = shlex.join([f"{directory}/bin/python", "-I", "-c", _START])
        advice = "" if archive else f"echo {shlex.quote(layers.OFFLINE_ADVICE)}; "
        # Inside `if` or before `&&`, the function would ignore its `set -e`.
        script = f"{unpack_script()}\n{unpack}\n[ $? != 0 ] || exec {start}; {advice}exit 1"
        _write_line(process, base64.b64encode(script.encode()).decode())
        while not (line := self._read(process)).endswith(_READY):
            if line == _SEND:
                _write(process, archive, self.report)
            else:
                self._other_output.append(line)
        self._start_serving(process)

    def _prompt(self) -> str:
        if not sys.stdin.isatty():
            return LOGGED.sudo_password(self.destination)
        return getpass.getpass(f"sudo password for {self.destination}: ")

    def _read(self, process: subprocess.Popen[bytes]) -> str:
        assert process.stdout is not None
        if (line := process.stdout.readline(_MAX_LINE_BYTES)).endswith(b"\n"):
            return line.decode(errors="replace").strip()
        self._process = None
        if 0 <= _reap(process) < _SSH_FAILED:
            output = "\n".join(self._other_output)
            raise CliError(f"Cannot run Python as root on {self.destination}:\n{output}")
        check = shlex.join(["ssh", *self.options, self.destination])
        raise CliError(
            f"The SSH connection to {self.destination} failed. Check that `{check}` works, and rerun this command.",
            unreachable=True,
        )


def _write_line(process: subprocess.Popen[bytes], line: str) -> None:
    _write(process, f"{line}\n".encode())


def _write(
    process: subprocess.Popen[bytes], data: bytes, report: Callable[[str], None] | None = None
) -> None:
    assert process.stdin is not None
    with contextlib.suppress(BrokenPipeError):  # The next read reports why ssh exited.
        for offset in range(0, len(data), _CHUNK_BYTES):
            if report and offset:
                report(Detail(f"Sent {size(offset)} of {size(len(data))}", offset / len(data)))
            process.stdin.write(data[offset : offset + _CHUNK_BYTES])
        process.stdin.flush()


def _reap(process: subprocess.Popen[bytes]) -> int:
    for pipe in filter(None, (process.stdin, process.stdout)):
        with contextlib.suppress(OSError):
            pipe.close()
    return process.wait()
