"""The rules for order, quorum and roles. A host's name is also its server ID or, in uppercase, its node ID."""

import pytest

from nomadpy.api_client.errors import CliError
from nomadpy.api_client.views import view
from nomadpy.models.cluster.hosts import HostAgent
from nomadpy.models.nodes.node import NodeListStub
from nomadpy.provisioning.inventory import Member
from nomadpy.provisioning.operations import add, address, reboot, remove, upgrade
from nomadpy.provisioning.profile import Profile
from nomadpy.provisioning.remote import quorum
from nomadpy.provisioning.remote.facts import AgentFacts, HostFacts
from nomadpy.provisioning.remote.servers import ServerHealth
from nomadpy.provisioning.remote.settings import HostSettings
from nomadpy.restore.hosts import assign_roles
from nomadpy.restore.journal import Original


def host(name, **facts):
    role = "server_id" if name.islower() else "node_id"
    return HostFacts(agent=AgentFacts(name=name, environment="/2", **{role: name}), **facts)


def members(names, down="", version="2"):
    return [Member(name, name, "", version, name.islower(), name not in down) for name in names]


def servers(names, down="", learners=""):
    return [
        ServerHealth(
            id=name,
            name=name,
            leader=name == "a",
            healthy=name not in down,
            voter=name not in learners,
        )
        for name in names
    ]


@pytest.mark.parametrize(
    ("target", "interrupted", "order"),
    [
        (("3", "3"), "", "bcaD"),
        (("1", ""), "", "Dbca"),
        (("3", "3"), "a", "abcD"),
        (("2", "2"), "", ""),
        (("2", "2"), "D", "D"),
    ],
)
def test_an_upgrade_takes_the_leader_last_and_keeps_clients_no_newer_than_servers(
    target, interrupted, order
):
    hosts = [
        host(name, versions={"/1": "1", "/2": "2"}, is_unconfirmed=name == interrupted)
        for name in "aDbc"
    ]
    plan = upgrade.make_plan(upgrade.Target(*target), hosts, members("abcD"), servers("abc"))
    assert "".join(switch.host.agent.name for switch in plan.switches) == order


@pytest.mark.parametrize(
    ("primary", "interrupted", "order"),
    [("", "", "bca"), ("b", "", "cab"), ("b", "b", "bca"), ("", "a", "abc")],
)
def test_a_reboot_takes_an_interrupted_host_first_and_a_primary_last(primary, interrupted, order):
    hosts = [
        reboot.HostReboot(
            host(name),
            was_interrupted=name == interrupted,
            primaries=["db"] if name == primary else [],
        )
        for name in "abc"
    ]
    plan = reboot.make_plan(reboot.RebootOptions(), hosts, servers("abc"))
    assert "".join(row.host.agent.name for row in plan.reboots) == order


@pytest.mark.parametrize(
    ("in_raft", "down", "missing"),
    [("abc", "", []), ("abc", "a", []), ("abc", "c", ["c"]), ("ab", "c", ["c"])],
)
def test_a_server_is_not_rebooted_while_another_is_down(in_raft, down, missing):
    agents = [
        HostAgent(id=name, name=name, role="server", online=name not in down) for name in "abc"
    ]
    assert quorum.missing_servers(host("a"), servers(in_raft, down), agents) == missing


def test_a_server_keeps_its_address_while_another_is_down():
    options = address.AddressOptions(host="")
    assert address.make_plan(options, host("D"), servers("abc", "c"))
    with pytest.raises(CliError, match="could cost quorum"):
        address.make_plan(options, host("a"), servers("abc", "c"))


@pytest.mark.parametrize(
    ("cluster", "expected"),
    [
        (servers("a"), "it is the only voter"),
        (servers("a"), "then `nomadpy node cleanup`"),
        (servers("ab", learners="b"), "it is the only voter"),
        (servers("ab"), "With one server"),
        (servers("abc"), "Two servers tolerate no failure"),
        (servers("abc", down="a"), "then tolerates: 0"),
        (servers("abc", down="c"), "only 1 of the other 2 voters"),
        (servers("abcd"), "then tolerates: 1"),
        (servers("abcd", down="d"), "until its other servers are back"),
        (servers("abcde", down="de"), "only 2 of the other 4 voters"),
    ],
)
def test_a_removal_keeps_the_quorum_and_states_the_remaining_tolerance(cluster, expected):
    try:
        plan = remove.make_plan(
            remove.RemoveOptions(host=""), host("a"), members("a"), remove.Surroundings(cluster)
        )
        outcome = "\n".join(plan.describe())
    except CliError as error:
        outcome = str(error)
    assert expected in outcome


@pytest.mark.parametrize(("static", "dynamic"), [({"db": {"Path": "/db"}}, []), ({}, ["n/db"])])
def test_a_removal_strands_a_volume_only_on_request(static, dynamic):
    node = view(NodeListStub, {"ID": "A", "Status": "ready", "HostVolumes": static})
    facts = host("A"), members("A"), remove.Surroundings([], [node], dynamic)
    with pytest.raises(CliError, match=r"strand these volumes: .*db"):
        remove.make_plan(remove.RemoveOptions(host=""), *facts)
    assert (
        "db" in remove.make_plan(remove.RemoveOptions(host="", leaves_volumes=True), *facts).left[0]
    )


def test_a_removal_gives_up_the_data_in_a_container_only_on_request():
    node = view(NodeListStub, {"ID": "A", "Status": "ready"})
    facts = host("A"), members("A"), remove.Surroundings([], [node], containers=["n/web[0]"])
    with pytest.raises(CliError, match=r"data outside their volumes.*n/web"):
        remove.make_plan(remove.RemoveOptions(host=""), *facts)
    plan = remove.make_plan(remove.RemoveOptions(host="", leaves_volumes=True), *facts)
    assert plan.left == ["the data in n/web[0]"]


@pytest.mark.parametrize(
    ("existing", "down", "added", "as_servers", "warns"),
    [
        ("a", "", 2, True, False),
        ("a", "", 1, True, True),
        ("a", "", 2, False, True),
        ("abc", "", 1, False, False),
        ("abc", "c", 1, True, True),
    ],
)
def test_an_addition_says_if_it_leaves_no_fault_tolerance(existing, down, added, as_servers, warns):
    hosts = [HostFacts(hostname=f"new{number}") for number in range(added)]
    plan = add.make_plan(
        add.AddOptions(settings=HostSettings(as_servers)), hosts, members(existing, down), "2"
    )
    assert ("failure" in "".join(plan.describe())) == warns


def test_a_client_must_be_upgraded_before_it_becomes_a_server():
    with pytest.raises(CliError, match="cluster upgrade"):
        add.make_plan(
            add.AddOptions(settings=HostSettings(True)),
            [host("B")],
            members("aB", version="1"),
            "2",
        )


@pytest.mark.parametrize(
    ("original", "dedicated", "roles"),
    [
        (1, 0, "bcc"),
        (2, 0, "bbb"),
        (3, 0, "bbb"),
        (3, 0, "bc"),
        (3, 0, "bbbc"),
        (4, 0, "bbbbb"),
        (5, 0, "bbbc"),
        (2, 2, "sssc"),
        (2, 2, "bbb"),
    ],
)
def test_a_restore_rebuilds_a_replicated_cluster_with_an_odd_number_of_servers(
    original, dedicated, roles
):
    """The letters stand for server, client and both."""
    assigned = assign_roles(Original("", [], original, dedicated, [Profile()]), len(roles))
    assert [(role.is_server, bool(role.profile)) for role in assigned] == [
        (r != "c", r != "s") for r in roles
    ]
