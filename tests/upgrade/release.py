"""Set the version, build the source archive and the wheel, test both outside the checkout, build the Debian packages, and tag the release.

The work happens in a clone, so a failed or interrupted release leaves the checkout unchanged. Nothing is pushed or uploaded.
"""

import argparse
import hashlib
import re
import shutil
import subprocess
import sys
import tempfile
import zipfile
from pathlib import Path

from tests.support.installed_package import CHECKOUT, check_package, scratch_directory, uv

VERSION_FILE = "nomadpy/version.py"
NOTES_FILE = "docs/reference/release-notes.md"
_BUILD_DEBS = """
import pathlib, sys
from nomadpy.provisioning.software import locks, offline
for machine in locks.MACHINES:
    offline.build_debian_package(machine, *[pathlib.Path(sys.argv[1])] * 2)
"""
_RELEASE = re.compile(r'^RELEASE = "(.*)"$', re.MULTILINE)
_SECTION = re.compile(r"^## (.*?)\n(.*?)(?=^## |\Z)", re.MULTILINE | re.DOTALL)


def git(repository, *arguments):
    return subprocess.check_output(["git", "-C", repository, *arguments], text=True).strip()


def set_version(root, version):
    """Write the version to the source and the release notes, and return its notes."""
    source, notes = (root / VERSION_FILE).read_text(), (root / NOTES_FILE).read_text()
    current, sections = _RELEASE.search(source)[1], dict(_SECTION.findall(notes))
    # The source and the notes may already name the upcoming release. Its tag is what marks it as released.
    if list(map(int, version.split("."))) < list(map(int, current.split("."))):
        sys.exit(f"The version must be {current} or higher.")
    if sections.keys() >= {version, "Unreleased"}:
        sys.exit(
            f'{NOTES_FILE} has both "## {version}" and "## Unreleased". Merge them, or choose a higher version.'
        )
    if not (news := sections.get(version, sections.get("Unreleased", "")).strip()):
        sys.exit(f'List what users must know under "## Unreleased" in {NOTES_FILE} first.')
    (root / VERSION_FILE).write_text(_RELEASE.sub(f'RELEASE = "{version}"', source))
    (root / NOTES_FILE).write_text(notes.replace("## Unreleased\n", f"## {version}\n", 1))
    return news


def build_and_test(clone, version):
    """Return the packages. uv builds the wheel from the source archive."""
    print("Building the source archive and the wheel", flush=True)
    subprocess.run([uv(), "build", "-q", "--python", sys.executable], cwd=clone, check=True)
    (wheel,), (archive,) = clone.glob("dist/*.whl"), clone.glob("dist/*.tar.gz")
    for package in (wheel, archive):
        print(f"Installing {package.name} and running a job", flush=True)
        with scratch_directory() as directory:
            check_package(str(package), clone, directory, version)
    return [wheel, archive, *build_debian_packages(wheel, clone / "dist")]


def build_debian_packages(wheel, directory):
    """They must have the wheel's files, so its own code builds them."""
    print("Building the Debian packages", flush=True)
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(directory / "site")
    subprocess.run(
        [sys.executable, "-c", _BUILD_DEBS, directory], cwd=directory / "site", check=True
    )
    return sorted(directory.glob("*.deb"))


def release(checkout, version, *, dry_run=False, build=build_and_test):
    if not re.fullmatch(r"(0|[1-9][0-9]*)(\.(0|[1-9][0-9]*)){2}", version):
        sys.exit(f"The version must look like 1.2.3, not {version!r}.")
    if git(checkout, "status", "--porcelain", "-uno"):
        sys.exit("The checkout has uncommitted changes. Commit them first.")
    tag = f"v{version}"
    if git(checkout, "tag", "--list", tag):
        sys.exit(f"The tag {tag} exists. Choose a higher version.")
    name, email = re.match("(.*) <(.*)>", git(checkout, "var", "GIT_COMMITTER_IDENT")).groups()
    with tempfile.TemporaryDirectory(prefix="nomadpy-release-") as directory:
        clone = Path(directory)
        git(checkout, "clone", "-q", f"-cuser.name={name}", f"-cuser.email={email}", ".", clone)
        notes = set_version(clone, version)
        git(clone, "commit", "--allow-empty", "-qam", f"Release {version}")
        packages = build(clone, version)
        if dry_run:
            print(f"Release {version} passed its checks. Nothing was changed.")
            return
        output = checkout / "dist" / version
        output.mkdir(parents=True, exist_ok=True)
        with (output / "SHA256SUMS").open("w") as sums:
            for package in packages:
                shutil.copy(package, output)
                sums.write(f"{hashlib.sha256(package.read_bytes()).hexdigest()}  {package.name}\n")
        git(checkout, "fetch", "-q", clone, "HEAD")
        git(checkout, "merge", "-q", "--ff-only", "FETCH_HEAD")
        git(checkout, "tag", "-a", tag, "-m", f"Release {version}", "-m", notes)
    print(f"Tagged {tag}. The packages are in {output}. To publish, run: git push --follow-tags")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="./run release", description=__doc__)
    parser.add_argument("version", help="such as 1.2.3")
    parser.add_argument("--dry-run", action="store_true", help="build and test, but keep nothing")
    options = parser.parse_args()
    try:
        release(CHECKOUT, options.version, dry_run=options.dry_run)
    except subprocess.CalledProcessError as error:
        sys.exit(f"The release was not tagged. {error}")
