"""`./run lint` checks new TypeScript and shell files, and leaves the earlier ones alone."""

import pytest

from tests.support import linters

SAMPLES = {
    "page.tsx": (
        "export const same = (a: number, b: number) => a === b;\n",
        "export const same = (a: number, b: number) => a == b;\n",
        "noDoubleEquals",
    ),
    "clean.sh": ('#!/bin/sh\nls "$1"\n', "#!/bin/sh\nls $1\n", "SC2086"),
    "hook": ('#!/usr/bin/env bash\nls "$1"\n', "#!/usr/bin/env bash\nls $1\n", "SC2086"),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", SAMPLES)
def test_a_bad_file_fails_unless_it_is_listed_or_ignored(tmp_path, capfd, name):
    good, bad, rule = SAMPLES[name]
    for directory in (".ci", "dist", "old"):
        (tmp_path / directory).mkdir()
    (tmp_path / ".gitignore").write_text("dist/\n")
    (tmp_path / linters.UNLINTED).write_text(f"old/{name}\n")
    (tmp_path / "dist" / name).write_text(bad)
    (tmp_path / "old" / name).write_text(bad)
    (tmp_path / name).write_text(good)
    assert linters.lint(tmp_path)
    (tmp_path / name).write_text(bad)
    assert not linters.lint(tmp_path)
    assert rule in "".join(capfd.readouterr())


def test_every_unlinted_file_exists():
    missing = [
        name for name in linters.unlinted(linters.ROOT) if not (linters.ROOT / name).exists()
    ]
    assert missing == [], f"Remove these lines from {linters.UNLINTED}."
