"""Which configuration applies after changes, truncations, snapshots and an operator's override."""

import pytest

from nomadpy.raft import membership_history as conf
from tests.support.raft_cores import peer


def voters(names):
    return conf.Configuration("cluster", tuple(map(peer, names)))


def names(configuration):
    return "".join(server.id for server in configuration.peers)


def history_of_three_changes():
    history = conf.ConfigurationHistory()
    history.append(1, conf.Begin("cluster", (peer("a"),)), 0)
    history.append(4, conf.Add(peer("b")), 1)
    history.append(6, conf.Add(peer("c")), 2)
    return history


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (conf.Add(peer("c")), ("abc", "", "xy")),
        (conf.Add(peer("x")), ("abx", "c", "y")),
        (conf.AddLearner(peer("b")), ("a", "bc", "xy")),
        (conf.Remove("c"), ("ab", "", "xyc")),
        (conf.Remove("b", final=False), ("a", "c", "xy")),
    ],
)
def test_a_server_is_a_voter_a_learner_or_removed_but_never_two_of_them(change, expected):
    before = conf.Configuration("cluster", (peer("a"), peer("b")), (peer("c"),), ("x", "y"))
    after = conf.after(before, change)
    learners = "".join(server.id for server in after.learners)
    assert (names(after), learners, "".join(after.removed)) == expected


def test_a_change_applies_from_its_own_index():
    history = history_of_three_changes()
    assert [names(history.at(index)) for index in (0, 1, 3, 4, 6)] == ["", "a", "a", "ab", "abc"]
    assert history.last_change_index == 6


@pytest.mark.parametrize(("index", "expected"), [(7, "abc"), (6, "ab"), (4, "a"), (1, "")])
def test_a_truncation_undoes_the_changes_from_its_index(index, expected):
    history = history_of_three_changes()
    assert history.truncate_from(index) is (expected != "abc")
    assert names(history.current) == expected


def test_a_snapshot_replaces_the_changes_that_it_covers_and_keeps_later_ones():
    history = history_of_three_changes()
    history.rebase(4, voters("x"), 1)
    assert names(history.current) == "cx"
    history.rebase(3, voters("y"), 1)
    history.append(4, conf.Add(peer("z")), 1)
    assert names(history.current) == "cx"
    history.rebase(6, voters("x"), 2)
    assert (names(history.current), history.last_change_index) == ("x", 0)
    history.rebase(6, voters("y"), 2)
    assert names(history.current) == "y"


def test_an_installed_snapshot_discards_every_change():
    history = history_of_three_changes()
    history.rebase(5, voters("ab"), 1)
    history.reset(2, voters("x"), 1)
    assert names(history.current) == "x"


@pytest.mark.parametrize(("term", "applies"), [(4, True), (5, True), (6, False)])
@pytest.mark.parametrize("source", ["log", "snapshot"])
def test_an_override_applies_until_a_later_term_records_a_configuration(source, term, applies):
    override = conf.Override(5, voters("a"))
    history = conf.ConfigurationHistory(override)
    assert history.current == history.unstated == voters("a")
    if source == "log":
        history.append(2, conf.Replace(voters("xy")), term)
    else:
        history.rebase(2, voters("xy"), term)
    assert names(history.current) == ("a" if applies else "xy")
    assert history.unstated == (voters("a") if applies else None)


def test_every_version_derives_the_same_cluster_name_from_the_same_servers():
    # printf 'a\nb' | sha256sum | cut -c1-32
    assert conf.begin([peer("b"), peer("a")]).cluster == "7e18f737311b2dc3b2f269dd78396b03"


def test_a_recovery_before_the_first_election_still_has_to_be_recorded():
    history = conf.ConfigurationHistory(conf.Override(0, voters("x")))
    assert history.unstated == voters("x")
