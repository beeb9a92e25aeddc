"""Install Python packages into an environment: with uv, which is several times faster, or else with pip."""

from __future__ import annotations

import ast
import re
import sys
import tempfile
import zipfile
from collections.abc import Sequence
from pathlib import Path

from nomadpy.provisioning.host.packages import PIP, pip_wheel
from nomadpy.provisioning.host.process import Detail, HostError, Report, attempt, run, stream

_UV_PIN = re.compile(r"^uv==(?:.*\\\n)*.*\n", re.MULTILINE)
# With --no-deps, only the given files and the locked list are installed. Nothing looks up the name nomadpy, which
# belongs to an unrelated project on PyPI.
_PIP_INSTALL = (
    *("install", "--no-deps", "--no-compile", "--use-pep517"),
    *("--no-input", "--no-cache-dir", "--disable-pip-version-check"),
)
_UV_INSTALL = ("pip", "install", "--no-deps", "--no-config")
_UV_VARIABLES = {
    "index-url": ("UV_INDEX_URL", " "),
    "extra-index-url": ("UV_EXTRA_INDEX_URL", " "),
    "find-links": ("UV_FIND_LINKS", ","),
    "cert": ("SSL_CERT_FILE", " "),
}
"""The variable and list separator for each setting of pip. A URL can have a password, so it is never an argument."""
_UNRELATED_SETTINGS = {
    "break-system-packages",
    "config-file",
    "disable-pip-version-check",
    "root-user-action",
}
_NEVER_IMPORTED = r"/site-packages/(pip/|pygments/lexers/(?!__init__|_mapping))"


def install(
    report: Report,
    environment: Path,
    requirements: str,
    local: Sequence[Path] = (),
    offline_dir: Path | None = None,
) -> None:
    """Install the locked requirements, pip and the `local` wheels, and flush them to disk. Raises HostError.

    offline_dir: has the requirements' wheels. Without it, they come from the host's package index and must match their hashes.
    """
    if (pip := pip_wheel()) is None:
        raise HostError(f"Python has no ensurepip module. Install {PIP} or its equivalent.")
    python = environment / "bin/python"
    # /tmp may be small, or mounted noexec.
    with tempfile.TemporaryDirectory(dir=environment) as scratch:
        locked = Path(scratch, "requirements.txt")
        locked.write_text(_UV_PIN.sub("", requirements))
        source = (
            ["--no-index", f"--find-links={offline_dir}"] if offline_dir else ["--require-hashes"]
        )

        def install_with(command: Sequence[str | Path], variables: dict[str, str]) -> None:
            stream(
                *(*command, *source, "--requirement", locked),
                doing="installing the dependencies from -wheels"
                if offline_dir
                else "installing the dependencies. If the host cannot reach PyPI, pass -wheels",
                report=lambda line: report(Detail(line.partition(" (from")[0])),
                shown=("Collecting", "Downloading", "Installed"),
                variables=variables,
            )
            flags = [] if "--no-index" in command else ["--no-index"]
            run(*command, *flags, pip, *local, doing="installing nomadpy")

        try:
            uv, variables = _fetch_uv(Path(scratch), pip, requirements, offline_dir)
            install_with([*uv, f"--python={python}", f"--cache-dir={scratch}/cache"], variables)
        except HostError as error:
            report(f"Using pip instead of uv: {str(error).splitlines()[-1].strip()}")
            install_with([python, "-I", pip / "pip", *_PIP_INSTALL], {})
    # A server's user cannot write bytecode, and Python does not sync the bytecode that it writes on import.
    attempt(python, "-Im", "compileall", "-qq", "-x", _NEVER_IMPORTED, environment / "lib")
    run("sync", "-f", environment, doing="flushing the installation to disk")


def without_hashes(requirements: str) -> str:
    """Return the requirements for offline wheels. One that the user built from a source archive has no published hash."""
    return re.sub(r"\s*\\\s+--hash=\S+", "", requirements)


def _fetch_uv(
    scratch: Path, pip: Path, requirements: str, offline_dir: Path | None
) -> tuple[list[str | Path], dict[str, str]]:
    """Return uv's install command and its environment variables. Raises HostError."""
    if not (pin := _UV_PIN.search(requirements)):
        raise HostError("this version does not include it")
    flags, variables = list[str](), dict[str, str]()
    if offline_dir is None:
        # Unpacked, pip is compiled only once.
        _unpack(pip, scratch)
        command = (sys.executable, "-I", scratch / "pip")
        flags, variables = uv_settings(run(*command, "config", "list", doing="configuring pip"))
        (scratch / "uv.txt").write_text(pin[0])
        run(
            *(*command, "download", "--no-input", "--no-cache-dir", "--disable-pip-version-check"),
            *("--only-binary=:all:", "--require-hashes", "-r", scratch / "uv.txt", "-d", scratch),
            doing="downloading uv",
        )
    for wheel in (offline_dir or scratch).glob("uv-*.whl"):
        _unpack(wheel, scratch)
    if not (program := next(scratch.glob("uv-*.data/scripts/uv"), None)):
        raise HostError("it is not among the wheels")
    program.chmod(0o755)
    run(program, "--version", doing="starting uv")
    return [program, *_UV_INSTALL, *flags], variables


def uv_settings(pip_config: str) -> tuple[list[str], dict[str, str]]:
    """Translate the output of `pip config list` to flags and variables. Raises HostError for a setting that would be lost."""
    settings = {
        name: ast.literal_eval(value)
        for section in ("global", "install", ":env:")
        for name, value in re.findall(rf"^{section}\.([\w-]+)=(.*)$", pip_config, re.MULTILINE)
        if name not in _UNRELATED_SETTINGS
    }
    has_index = settings.pop("no-index", "no").lower() in ("0", "n", "no", "f", "false", "off")
    variables = {"UV_NATIVE_TLS": "true"}
    for name, value in settings.items():
        if name not in _UV_VARIABLES:
            raise HostError(f"pip is configured with {name}")
        variable, separator = _UV_VARIABLES[name]
        variables[variable] = separator.join(value.split())
    return [] if has_index else ["--no-index"], variables


def _unpack(wheel: Path, directory: Path) -> None:
    try:
        with zipfile.ZipFile(wheel) as archive:
            archive.extractall(directory)
    except zipfile.BadZipFile as error:
        raise HostError(f"{wheel.name} is damaged") from error
