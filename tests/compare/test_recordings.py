"""nomadpy against the recordings of Nomad, and the rules by which differences are judged."""

import pytest

from tests.compare import differences
from tests.compare.programs import NOMADPY, VARIABLE, NomadUnavailableError, find_nomad
from tests.compare.registry import select
from tests.compare.sandbox import CRASHED, observe
from tests.support.selection import LONG

NAMES = [probe.name for probe in select()]
DUE = {probe.name: probe for probe in select() if LONG or not probe.long}
TABLE = "| Subject | Why |\n|---|---|\n| one | because |\n"
OBSERVATIONS = 'one = ["a.*/env/X", "b.one/[y]"]\n'


@pytest.fixture(scope="module")
def observed():
    return observe(NOMADPY, list(DUE.values()))


def differences_of(name, observed):
    assert CRASHED not in observed[name], observed[name][CRASHED]
    return differences.between(name, differences.recording(name), observed[name])


@pytest.mark.real_time
@pytest.mark.parametrize("name", DUE)
def test_every_difference_from_nomad_is_in_the_manual(name, observed):
    unlisted = differences.unlisted(differences_of(name, observed), differences.listed())
    assert not unlisted, "\n".join(map(str, unlisted))


@pytest.mark.real_time
def test_every_difference_in_the_manual_still_occurs(observed):
    by_probe = {name: differences_of(name, observed) for name in DUE}
    assert differences.stale(by_probe, differences.listed(), NAMES) == []


def test_there_is_exactly_one_recording_for_each_probe():
    assert sorted(path.stem for path in differences.RECORDINGS.iterdir()) == NAMES


def test_changed_missing_and_extra_observations_are_differences_unless_listed():
    diffs = differences.between(
        "a.one", {"same": 1, "kind": 1, "gone": "", "env/X": 1}, {"same": 1, "kind": True, "new": 0}
    )
    unlisted = differences.unlisted(diffs, differences.listed(TABLE, OBSERVATIONS))
    assert [diff.key for diff in unlisted] == ["a.one/gone", "a.one/kind", "a.one/new"]


def test_a_listed_difference_is_stale_once_its_probes_ran_without_it():
    patterns, probes = differences.listed(TABLE, OBSERVATIONS), ["a.one", "b.one"]
    assert differences.stale({"a.one": []}, patterns, probes) == ["a.*/env/X"]
    by_probe = {"a.one": differences.between("a.one", {"env/X": 1}, {}), "b.one": []}
    assert differences.stale(by_probe, patterns, probes) == ["b.one/[y]"]


def test_the_manual_and_the_observations_must_list_the_same_subjects():
    assert differences.listed()
    with pytest.raises(ValueError, match="two"):
        differences.listed(TABLE + "| two | because |\n", OBSERVATIONS)
    with pytest.raises(ValueError, match="two"):
        differences.listed(TABLE, OBSERVATIONS + 'two = ["c"]')


def test_a_program_that_is_not_the_pinned_nomad_is_rejected(monkeypatch):
    monkeypatch.setenv(VARIABLE, "/bin/true")
    with pytest.raises(NomadUnavailableError, match="/bin/true is not Nomad"):
        find_nomad()
