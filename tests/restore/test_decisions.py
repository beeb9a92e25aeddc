"""Which hosts, backups and database IDs a restore chooses."""

import contextlib
import socket
import ssl
import threading
import time

import pytest

from nomadpy.api_client.errors import CliError
from nomadpy.api_client.settings import Settings
from nomadpy.config.load import load_text
from nomadpy.models.cluster.backups import EncryptionKeys, RecoveryFile, Storage
from nomadpy.models.nodes.volume_backup import VolumeBackup
from nomadpy.pki.certificate_authority import create_ca
from nomadpy.pki.issuing import issue_certificate
from nomadpy.postgres.in_place import source_at
from nomadpy.postgres.record import Database
from nomadpy.provisioning.host.restore import responding
from nomadpy.provisioning.profile import Profile
from nomadpy.restore.hosts import (
    HostStatus,
    Role,
    assign_roles,
    config_files,
    resumed_journal,
    uncovered_places,
)
from nomadpy.restore.journal import Journal, Original, Part
from nomadpy.restore.volumes import align_backups, choose_backup, newer_backup_warning, rank_targets

PLAIN, GPU = Profile(), Profile(node_pool="gpu")
ORIGINAL = Original("", [], servers=3, dedicated_servers=3, nodes=[PLAIN, PLAIN, GPU])
JOURNAL = Journal(
    id="run", cluster_id="c", is_rehearsal=True, until_ns=0, saved_ns=0, original=ORIGINAL, parts=[]
)
FIRST = HostStatus(True, "run", JOURNAL)


def test_fewer_hosts_cover_the_node_pools_with_an_odd_number_of_servers():
    assert assign_roles(ORIGINAL, 2) == [(True, PLAIN), (False, GPU)]
    assert assign_roles(ORIGINAL, 6) == [(True, None)] * 3 + [
        (False, PLAIN),
        (False, GPU),
        (False, PLAIN),
    ]
    assert uncovered_places(ORIGINAL, assign_roles(ORIGINAL, 1)) == [
        "node pool gpu in datacenter dc1"
    ]


@pytest.mark.parametrize("is_rehearsal", [False, True])
def test_a_host_gets_the_old_settings_as_text_and_a_rehearsal_gets_no_floating_ip(is_rehearsal):
    meta = {"a.b": '"}\n${file("x")}', "for": "%{x}"}
    recovery = RecoveryFile(
        cluster_id="c",
        storage=Storage(url="s3://bucket"),
        keys=EncryptionKeys(state_key="", password=""),
        keyring_key="key",
        inherited_settings={"client.options.ingress.floating_ip": "192.0.2.9"},
    )
    files = config_files(
        recovery, Role(False, Profile(meta=tuple(meta.items()))), is_rehearsal=is_rehearsal
    )
    assert load_text(files["01-restored.hcl"], dev=True).client.meta == meta
    assert ("192.0.2.9" in files["00-cluster-defaults.hcl"]) != is_rehearsal
    assert "keyring.key" not in files


@pytest.mark.parametrize(
    ("statuses", "cluster_id", "is_rehearsal", "error"),
    [
        ([HostStatus(True)], "c", True, "needs fresh hosts"),
        ([FIRST, HostStatus(True, "another run")], "c", True, "needs fresh hosts"),
        ([FIRST], "another cluster", True, "needs fresh hosts"),
        ([HostStatus(True, "run"), FIRST], "c", True, "list it first"),
        ([FIRST], "c", False, "started with -rehearsal"),
        (
            [HostStatus(external_settings=["retry_join in own.hcl"])],
            "c",
            True,
            "could affect the original",
        ),
    ],
)
def test_only_fresh_hosts_and_those_of_the_same_restore_are_used(
    statuses, cluster_id, is_rehearsal, error
):
    with pytest.raises(CliError, match=error):
        resumed_journal(
            dict(enumerate(statuses)), cluster_id, is_rehearsal=is_rehearsal, until_ns=0
        )


def test_a_volume_gets_its_own_last_backup_up_to_the_displayed_second():
    rows = [(10.5, "own"), (20.5, "own"), (25, "other"), (30.5, "own")]
    stored = [
        VolumeBackup(id=str(s), time=int(s * 1e9), volume_id=owner, reason="") for s, owner in rows
    ]
    part = Part("volume", "default", "data", "own")
    for until_s, expected in ((0, "30.5"), (29, "20.5"), (20, "20.5"), (19, "10.5")):
        choose_backup(part, stored, until_s * 10**9)
        assert part.backup_id == expected
    with pytest.raises(CliError, match="from 1970-01-01T00:00:10Z"):
        choose_backup(part, stored, 9 * 10**9)
    with pytest.raises(CliError, match="no backups"):
        choose_backup(part, stored[2:3], 0)


def test_an_inconsistent_backup_does_not_displace_the_last_consistent_one():
    stored = [
        VolumeBackup(id=str(s), time=s * 10**9, volume_id="own", reason="", consistent=s == 2)
        for s in (1, 2, 3)
    ]
    part = Part("volume", "default", "data", "own")
    choose_backup(part, stored, 0)
    assert part.backup_id == "2"
    settings = Settings(address="http://127.0.0.1:1")
    assert newer_backup_warning(settings, part, stored, 0).endswith(f"{settings.address} own 3")
    assert not newer_backup_warning(settings, part, stored, 2 * 10**9)
    choose_backup(part, stored, 10**9)
    assert (part.backup_id, "not from a point-in-time copy" in part.note) == ("1", True)
    choose_backup(part, stored, 0, is_undo=True)
    assert part.backup_id == "3"


def aligned(captures, done=()):
    """Return each volume's backup and the warnings. captures: by volume, oldest first. Only "unrelated" is in another set."""
    stored = {
        name: [
            VolumeBackup(id=str(n), time=n, volume_id=name, reason="", capture_id=capture)
            for n, capture in enumerate(ids, 1)
        ]
        for name, ids in captures.items()
    }
    parts = [
        Part("volume", "default", name, name, set_id="db" * (name != "unrelated"))
        for name in captures
    ]
    for part in parts:
        choose_backup(part, stored.pop(part.id)[:1] if part.id in done else stored[part.id], 0)
    warnings = align_backups(parts, stored, 0)
    return "".join(part.backup_id for part in parts), warnings


@pytest.mark.parametrize("wal", [["a"], ["a", ""], ["a", "c"]])
def test_volumes_that_are_used_together_get_the_same_capture(wal):
    assert aligned({"data": ["a", "b"], "wal": wal, "unrelated": ["", ""]}) == ("112", [])


def test_a_resumed_restore_keeps_the_capture_that_it_began_with():
    assert aligned({"data": ["a", "b"], "wal": ["a", "b"]}, done=["data"]) == ("11", [])


def test_a_volume_without_a_shared_capture_causes_a_warning_and_the_others_still_match():
    backup_ids, (warning,) = aligned({"data": ["a", "b"], "wal": ["a"], "logs": ["", ""]})
    assert (backup_ids, warning.endswith("same moment: data, wal, logs")) == ("112", True)


@pytest.mark.parametrize(
    ("db", "uploads", "until_s", "expected", "gap"),
    [
        ({10: "a", 50: "b"}, {12: "a", 52: "b"}, 0, ["50", "52"], ""),
        ({10: "a", 50: "b"}, {12: "a", 52: "b"}, 51, ["10", "12"], ""),
        ({10: "a", 50: ""}, {12: "a"}, 0, ["10", "12"], ""),
        ({50: ""}, {19: ""}, 0, ["50", "19"], "31s"),
        ({10: "a", 86412: "b"}, {12: "a"}, 0, ["86412", "12"], "24h"),
    ],
)
@pytest.mark.parametrize("suffix", ["", "-deleted"])
def test_a_stack_gets_one_recent_set_or_a_warning(db, uploads, until_s, expected, gap, suffix):
    stored = {
        name: [
            VolumeBackup(id=str(s), time=s * 10**9, volume_id=name + suffix, reason="", set_id=key)
            for s, key in rows.items()
        ]
        for name, rows in {"db": db, "uploads": uploads}.items()
    }
    parts = [Part("volume", "default", name, name, stack="shop") for name in stored]
    for part in parts:
        choose_backup(part, stored[part.id], until_s * 10**9, any_volume=True)
    warnings = align_backups(parts, stored, until_s * 10**9)
    assert [part.backup_id for part in parts] == expected
    assert f'"uploads" is {gap}' in warnings[0] if gap else not warnings


def test_a_time_within_the_first_set_after_an_undone_deletion_gets_the_set_before_it():
    stored = {
        name: [
            VolumeBackup(id=key, time=s * 10**9, volume_id=owner, reason="", set_id=key)
            for key, s, owner in (("before", 10, f"old-{name}"), ("after", second, name))
        ]
        for name, second in (("db", 50), ("uploads", 52))
    }
    parts = [Part("volume", "default", name, name, stack="shop") for name in stored]
    for part in parts:
        choose_backup(part, stored[part.id], 51 * 10**9, any_volume=True)
    assert not align_backups(parts, stored, 51 * 10**9)
    assert [part.backup_id for part in parts] == ["before", "before"]


def test_the_volumes_of_one_old_node_stay_together_and_those_of_others_spread():
    successors = {"old-1": "new-1"}
    assert rank_targets("old-1", ["new-2", "new-1"], successors)[0] == "new-1"
    assert rank_targets("old-2", ["new-1", "new-2"], successors)[0] == "new-2"


def test_a_database_is_restored_from_the_id_that_it_had_at_the_time():
    database = Database(
        name="db", namespace="default", id="db-c", history="db-a@10 db-failed@0 db-b@20"
    )
    assert [source_at(database, time_ns) for time_ns in (5, 15, 25, 0)] == [
        "db-a",
        "db-b",
        "db-c",
        "db-c",
    ]


def test_only_an_old_agent_counts_as_responding_at_an_old_address(tmp_path):
    ca, stranger = (create_ca(now_ns=time.time_ns()) for _ in range(2))
    certificate, key = issue_certificate(*ca, "server", "global", now_ns=time.time_ns())
    (tmp_path / "agent.pem").write_bytes(certificate + key)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "agent.pem")
    context.verify_mode = ssl.CERT_REQUIRED

    def serve():
        for _ in range(3):
            with listener.accept()[0] as connection, contextlib.suppress(OSError):
                context.wrap_socket(connection, server_side=True).close()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        addresses = [f"127.0.0.1:{listener.getsockname()[1]}"]
        server = threading.Thread(target=serve, daemon=True)
        server.start()
        assert responding(print, addresses, ca[0].decode(), [""]) == addresses
        assert not responding(print, addresses, stranger[0].decode(), [])
        assert not responding(print, addresses, ca[0].decode(), [certificate.decode()])
        server.join()
