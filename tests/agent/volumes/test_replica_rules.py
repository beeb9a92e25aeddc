"""Retention of generations, repeated actions, the rate limit, and the parsers of what another node sends."""

import asyncio
import contextlib
import random
import socket
import zlib

import msgspec
import pytest

from nomadpy.agent.volumes.capture.errors import CopyError
from nomadpy.agent.volumes.capture.tree import Tree
from nomadpy.agent.volumes.replicas import manifest, protocol
from nomadpy.agent.volumes.replicas.index import (
    HOUR_NS,
    Generation,
    Promotion,
    Replica,
    Volume,
    worth_keeping,
)
from nomadpy.agent.volumes.replicas.link import RateLimit
from nomadpy.agent.volumes.replicas.target import _is_done
from nomadpy.models.calls.volume_replicas import ReplicaRequest, ReplicatedVolume
from nomadpy.models.nodes.volume_replica import ReplicaGeneration


def test_there_is_always_a_generation_from_an_hour_ago_and_one_from_a_day_ago():
    kept = []
    for hour in range(200):
        kept = worth_keeping([*kept, Generation(str(hour), 0, hour * HOUR_NS)], hour * HOUR_NS)
        ages = [hour - int(generation.id) for generation in kept]
        assert len(ages) <= 4
        assert hour < 1 or 1 in ages
        assert hour < 24 or 24 <= max(ages) <= 48


@pytest.mark.parametrize(
    ("action", "newest", "promoted_epoch", "is_done"),
    [
        ("promote", Generation("requested", 4, 0), None, False),
        ("delete", Generation("requested", 4, 0), None, False),
        ("set-aside", Generation("requested", 4, 0), None, False),
        ("withdraw", None, 5, False),
        ("withdraw", None, 4, True),
        ("withdraw", None, None, True),
        ("demote", None, None, False),
        ("demote", Generation("older", 4, 0), None, False),
        ("demote", Generation("requested", 4, 0), None, True),
        ("demote", Generation("newer", 5, 0), None, True),
    ],
)
def test_only_a_withdrawal_or_demotion_with_nothing_left_to_do_is_skipped(
    action, newest, promoted_epoch, is_done
):
    request = ReplicaRequest(
        node_id="n",
        volume=ReplicatedVolume(id="v", namespace="default", name="data", epoch=5),
        action=action,
        generation=ReplicaGeneration(id="requested", epoch=4, time=0),
    )
    replica = Replica(Volume("v"), newest)
    if promoted_epoch:
        replica.promotion = Promotion(Generation("requested", 4, 0), promoted_epoch, 0)
    assert _is_done(request, replica) == is_done


async def test_a_namespace_with_many_transfers_gets_only_its_share_of_the_rate():
    limit, sent = RateLimit(1000), {"busy": 0, "other": 0}

    async def send(namespace):
        while True:
            await limit.take(namespace, 10)
            sent[namespace] += 10

    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(asyncio.gather(*map(send, ["busy"] * 3 + ["other"])), 10)
    assert sent == pytest.approx({"busy": 5000, "other": 5000}, rel=0.05)


def mutations(data):
    rng = random.Random(1)
    for _ in range(1000):
        at = rng.randrange(len(data))
        yield data[:at] + rng.choice([b"", b"/", b"\n", rng.randbytes(1)]) + data[at + 1 :]


def test_a_damaged_message_is_rejected_or_names_only_objects():
    file = protocol.File(3, f"{1:016}-{2:016}", b"path", 1, 1)
    left, right = socket.socketpair()
    with left, right:
        for data in mutations(
            msgspec.msgpack.encode(protocol.Batch("a", [file], True, True, ".Ls"))
        ):
            protocol.Peer(left).write(zlib.compress(data))
            with contextlib.suppress(CopyError):
                batch = protocol.Peer(right).receive(protocol.Batch)
                assert batch.files[0].version.replace("-", "").isalnum()
                assert batch.capabilities.replace(".", "").isalnum()


def test_a_damaged_manifest_is_rejected_or_names_only_objects(tmp_path):
    (tmp_path / "file").touch()
    for data in mutations(manifest.encode(Tree(tmp_path).scan().entries.values())[1]):
        (path := tmp_path / manifest._version_of(data)).write_bytes(data)
        with contextlib.suppress(CopyError):
            assert not any("/" in entry.version for entry in manifest.load(path))
