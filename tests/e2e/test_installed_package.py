"""nomadpy from outside the checkout: installed from its wheel and from a git URL, it runs a node and a job."""

import shutil
import sys
from collections.abc import Iterator
from importlib.metadata import version
from pathlib import Path

import pytest

from nomadpy.sdk.testing import dev_agent
from nomadpy.version import RELEASE
from tests.support.docs.doc_blocks import blocks_of
from tests.support.docs.doc_steps import file_name, steps_of_block
from tests.support.installed_package import (
    CHECKOUT,
    check_package,
    repository,
    run,
    scratch_directory,
    uv,
)

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]


@pytest.fixture
def directory() -> Iterator[Path]:
    with scratch_directory() as directory:
        yield directory


@pytest.mark.parametrize("source", ["wheel", "git"])
def test_an_installed_package_runs_a_node_and_a_job(source: str, directory: Path) -> None:
    home = repository(directory)
    package = f"git+file://{home}"
    if source == "wheel":
        run(uv(), "build", "-q", "--wheel", "-o", directory / "wheels", home, cwd=directory)
        (built,) = (directory / "wheels").glob("*.whl")
        package = str(built)
    check_package(package, home, directory, RELEASE)
    if source == "wheel":
        check_sdk_manual(directory / "environment", directory / "examples")


# Strict mypy reports an ignore comment that is not needed, so each line must be an error.
SDK_MISTAKES = """
from nomadpy import sdk

sdk.task("t", "echo hi")  # type: ignore[arg-type]
sdk.job("j", sdk.task("t"))  # type: ignore[arg-type]
sdk.job("j", type="bach")  # type: ignore[arg-type]
sdk.Client().wait("j", timeout=5)  # type: ignore[arg-type]

async def main(client: sdk.AsyncClient) -> None:
    client.stop("j")  # type: ignore[unused-coroutine]
    await client.scale("j", "g", "3")  # type: ignore[arg-type]
    async for line in client.logs("j"):
        line.text  # type: ignore[attr-defined]
    async with client.edit_variable("v") as items:
        items["k"] = 1  # type: ignore[assignment]
"""


def check_sdk_manual(environment: Path, directory: Path) -> None:
    """Type-check and run the SDK's examples with only the installed package."""
    python = environment / "bin/python"
    shutil.copytree(CHECKOUT / "docs/dask", directory)
    pins = [f"{name}=={version(name)}" for name in ("pytest", "distributed")]
    run(uv(), "pip", "install", "-q", "--python", python, *pins, cwd=directory)
    blocks = blocks_of(CHECKOUT / "docs/how-to/python-sdk.md")
    files = {file_name(block): block.text for block in blocks if file_name(block)}
    for name, text in {**files, "mistakes.py": SDK_MISTAKES}.items():
        (directory / name).write_text(text)
    flags = ("--strict", "--untyped-calls-exclude=distributed", f"--python-executable={python}")
    run(sys.executable, "-m", "mypy", *flags, ".", cwd=directory)
    steps = [
        step for block in blocks if block.language == "console" for step in steps_of_block(block)
    ]
    assert len(steps) == sum(block.language == "python" for block in blocks) > 0
    with dev_agent() as client:
        for step in steps:
            output = run(
                python, *step.command.split()[1:], cwd=directory, NOMAD_ADDR=client.settings.address
            )
            assert all(line.removesuffix("...") in output for line in step.expected_output), output
