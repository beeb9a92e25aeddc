"""Every command in the documents, run in order, in one shell for each document."""

from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

import pytest
from jepsen_style.fixtures.postgres import base_image_archive

from tests.docs.doc_shell import namespaces, run
from tests.support.docs.doc_blocks import DOCUMENTS, blocks_of, name_of
from tests.support.docs.doc_steps import SHELL_LANGUAGES, steps_of, steps_of_block
from tests.support.partners import partner

WITH_COMMANDS = [document for document in DOCUMENTS if steps_of(document)]
WITH_DOCKER = (
    "docs/guide/chaos.md",
    "docs/guide/deploy.md",
    "docs/guide/update.md",
    "docs/guide/postgres.md",
    "docs/how-to/kubernetes.md",
)
LONG = ("docs/how-to/vault.md", *WITH_DOCKER)
# Skip only commands that run the entire test suite, or need hosts or files outside the repository.
NOT_RUN = {
    "CONTRIBUTING.md": 1,
    "README.md": 5,
    "config/README.md": 1,
    "docs/guide/chaos.md": 1,
    "docs/guide/domains.md": 2,
    "docs/guide/git.md": 1,
    "docs/guide/hosts.md": 3,
    "docs/guide/install.md": 1,
    "docs/guide/recovery.md": 3,
    "docs/guide/team.md": 2,
    "docs/guide/update.md": 1,
    "docs/guide/upgrade.md": 1,
    "docs/guide/workers.md": 1,
    "docs/how-to/cloud-networks.md": 1,
    "docs/how-to/data-jobs.md": 3,
    "docs/how-to/host-disks.md": 1,
    "docs/how-to/repair.md": 3,
    "docs/how-to/ui.md": 1,
    "docs/how-to/volume-replicas.md": 2,
    "docs/reference/installation.md": 6,
    "docs/reference/runs.md": 1,
}

CONCURRENCY = 3


Runs = dict[Path, Future[tuple[str, str]]]


@pytest.fixture(scope="module")
def runs(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Runs]:
    """Run pages concurrently if each has its own network, because their commands spend much of their time waiting."""
    selected = [
        item.callspec.params["document"]
        for item in request.session.items
        if item.originalname == test_every_command_of_the_document_works.__name__
    ]
    if any(document.name == "vault.md" for document in selected):
        # The page's shell cannot download it from its own network.
        partner("vault")
    if any(document.name == "kubernetes.md" for document in selected):
        partner("helm", "kubernetes-helm")
    if any(name_of(document) in WITH_DOCKER for document in selected):
        base_image_archive()
    with ThreadPoolExecutor(CONCURRENCY if namespaces() else 1) as pool:
        yield {
            document: pool.submit(run, steps_of(document), tmp_path_factory.mktemp("document"))
            for document in selected
        }


@pytest.mark.real_time
@pytest.mark.rotating(8)
@pytest.mark.parametrize(
    "document",
    [
        pytest.param(page, marks=[pytest.mark.long] * (name_of(page) in LONG))
        for page in WITH_COMMANDS
    ],
    ids=name_of,
)
def test_every_command_of_the_document_works(document: Path, runs: Runs, tmp_path: Path) -> None:
    # A second try runs the commands again.
    started = runs.pop(document, None)
    failure, transcript = started.result() if started else run(steps_of(document), tmp_path)
    assert not failure, f"{transcript[-6000:]}\n{failure}"


def test_few_blocks_are_left_out_and_each_explains_why() -> None:
    left_out: dict[str, int] = {}
    for document in DOCUMENTS:
        for block in blocks_of(document):
            if block.mark.startswith("not run:"):
                assert len(block.mark.removeprefix("not run:").split()) > 3, block.place
                name = name_of(document)
                left_out[name] = left_out.get(name, 0) + 1
    assert left_out == NOT_RUN


def test_commands_hold_no_placeholders() -> None:
    for document in DOCUMENTS:
        for block in blocks_of(document):
            if block.language in SHELL_LANGUAGES:
                text = "\n".join(step.command for step in steps_of_block(block))
                assert "<your" not in text, block.place
                assert "..." not in text, block.place
                assert "ALLOC_ID" not in text, block.place
