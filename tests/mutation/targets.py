"""Find the modules that authorize, commit, fence, delete data or keep a quorum, and rank the test files for each."""

import functools
import math
import re
from collections import Counter
from pathlib import Path

from tests.mutation.sandbox import ROOT
from tests.support.selection import QUICK

SIGNS = {
    "authorizes": (
        r"raise PermissionDeniedError|refusal\(|\.allows\w*\(|\bgranted\(|\.management\b|\.rights\b"
        r"|\brequire\((needs|\()"
        r"|from nomadpy\.acl\.(missing_permission|permissions) import"
    ),
    "commits": (
        r"propose\w*\(|\bcommit\(|\bf(data)?sync\(|\btx\.put\(|\bcommands\.[A-Z]|(: |\[)Transaction\b"
        r"|from nomadpy\.(fsm|feature_state\.\w+)\.commands\b"
    ),
    "fences": (
        r"\b\w*(?<!de)fenc(e|ing)\w*\(|class \w*(Fence|Lease)|\.fence\b"
        r"|from nomadpy\.backups(\.| import .*)retirement\b"
    ),
    "deletes": (
        r"\b(rmtree|unlink\w*|rmdir|os\.remove|tx\.delete|has_expired)\b[(,]"
        r"|\b(remove|delete|purge|destroy)_(tree|file|director|folder|volume|object|image|job)\w*[(,]"
    ),
    "keeps a quorum": r"\w*quorum\w*(\(| =)",
}
"""The code that marks a module as a safety rule, by what the module does."""

_RULE_PATH = re.compile(
    r"nomadpy/(raft|acl)/.*|.*/fencing/.*|.*/(\w+_)?(retention|expiry|removal|reverting|authorization)\.py"
    r"|nomadpy/server/.*/(autopilot|decide|rules)\.py"
)
"""Pure modules that make the decisions which the marked modules carry out."""

EXEMPT = {
    "nomadpy/demo/": "it runs a throwaway cluster",
    "nomadpy/simulator/": "it is a test tool, which tests/simulation checks with broken builds",
}
"""Path prefixes that are never mutated, and why."""

_IMPORT = re.compile(r"^\s*from ([\w.]+) import (\([^)]*\)|.*)", re.MULTILINE)
_UNUSABLE_TESTS = re.compile(r"tests/(architecture|bench|docs|drill|e2e|mutation)/")
"""These are slow, or need parts of the repository that the sandbox lacks."""
_APPLIED = (
    "nomadpy/fsm/",
    "nomadpy/feature_state/",
    "nomadpy/state/tables/",
    "nomadpy/state/derive",
)
_ACCESS_TESTS = "tests/api/test_least_privilege.py"
_IMPORT_SCORE, _DIRECTORY_SCORE = 12, 6
"""On the scale of `_word_weights`, where a word in the path of a single test file is worth about 7."""


def safety_roles(path, source):
    """Return what makes a module a safety rule, which is nothing for most modules."""
    roles = [role for role, sign in SIGNS.items() if re.search(sign, source)]
    return [*roles, "decides"] if _RULE_PATH.fullmatch(path) else roles


def find_targets(root=ROOT):
    """Return the paths of the modules to mutate."""
    paths = [path for package in ("agent", "nomadpy") for path in _files(root, package, "*.py")]
    return [
        path
        for path in paths
        if not path.startswith(tuple(EXEMPT)) and safety_roles(path, (root / path).read_text())
    ]


@functools.cache
def files_testing(module):
    """Return the test files that are related to a module, the closest first.

    A file is related if it imports the module, is in the mirrored directory, or shares words of its path. The tests
    of every route's access rule are related to each module that authorizes.
    """
    name = module_name(module)
    directory = Path("tests", module.removeprefix("nomadpy/")).parent
    if module.startswith(_APPLIED):
        # The tables are tested through the commands that write them.
        directory = Path("tests/fsm")
    words, own_words = _words(module), _words(Path(module).name)
    authorizes = "authorizes" in safety_roles(module, (ROOT / module).read_text())
    weights = _word_weights()
    scores = {}
    for file, imports in _imports_by_test_file().items():
        shared = words & _words(file)
        score = sum(weights[word] * (2 if word in own_words else 1) for word in sorted(shared))
        score += _IMPORT_SCORE if name in imports else 0
        score += _DIRECTORY_SCORE if Path(file).parent == directory else 0
        score += _IMPORT_SCORE if file == _ACCESS_TESTS and authorizes else 0
        if score:
            scores[file] = score
    return sorted(scores, key=scores.get, reverse=True)


def module_name(path):
    """Return the name under which a source file is imported."""
    name = path.removesuffix(".py").removesuffix("/__init__").removeprefix("nomadpy/")
    return f"nomadpy.{name.replace('/', '.')}"


def _files(root, directory, pattern):
    paths = (root / directory).rglob(pattern)
    return sorted(str(path.relative_to(root)) for path in paths if "node_modules" not in path.parts)


@functools.cache
def _words(path):
    words = {word.removesuffix("s") for word in re.split(r"[/_]", path.removesuffix(".py"))}
    return words - {"test", "nomadpy", ""}


@functools.cache
def _word_weights():
    """Return the inverse document frequency of each word in the test files' paths."""
    files = _imports_by_test_file()
    counts = Counter(word for file in files for word in _words(file))
    return {word: math.log(len(files) / count) for word, count in counts.items()}


@functools.cache
def _imports_by_test_file():
    imports = {}
    for file in _files(ROOT, "tests", "test_*.py"):
        source = (ROOT / file).read_text()
        is_slow = re.search(r"^pytestmark = \[?\s*pytest\.mark\.(real_time|slow)", source, re.M)
        is_slow = is_slow or file.startswith("tests/simulation/")
        is_quick = not is_slow or file.removeprefix("tests/") in QUICK
        if is_quick and not _UNUSABLE_TESTS.match(file):
            imports[file] = set()
            for package, names in _IMPORT.findall(source):
                imports[file] |= {package, *(f"{package}.{n}" for n in re.findall(r"\w+", names))}
    return imports
