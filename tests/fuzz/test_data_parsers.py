"""Seeded fuzzing of the parsers behind backups, replicas, databases, registries and connection resets."""

import contextlib
import gzip
import io
import json
import random

import pytest

from nomadpy.agent.resets import connections
from nomadpy.agent.volumes.backups import stale_locks
from nomadpy.api_client import known_servers
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.local.backups import storage_from
from nomadpy.models import registries
from nomadpy.models.network.perimeter import parse_networks
from nomadpy.postgres import parameters, urls
from nomadpy.postgres.image.member import archive
from nomadpy.postgres.importing import from_file
from tests.support.mutations import mutations

FLOW = (
    "tcp 6 431999 ESTABLISHED src=10.0.0.2 dst=10.9.0.1 sport=4000 dport=5432 "
    "src=10.0.1.2 dst=10.0.0.2 sport=5433 dport=4000 [ASSURED] mark=0 use=1"
)
LOCK = (
    "repository is already locked exclusively by PID 264 on web by root (UID 0, GID 0) "
    "lock was created at 2026-01-31 22:00:00 (1m9.27s ago)"
)
SERVERS = {"region": "global", "servers": [{"address": "[::1]:4646", "id": "a"}], "home": "h:1"}
KEY = {"AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b"}

# Each parser, a valid input, and its documented errors.
PARSERS = {
    "backup URL": (lambda text: storage_from(text, KEY, str), "s3://acme/prod/eu", CliError),
    "backup endpoint": (
        lambda text: storage_from("s3://acme", KEY | {"AWS_ENDPOINT_URL": text}, str),
        "https://[::1]:9000",
        CliError,
    ),
    "database parameter": (lambda text: parameters.parse([text], []), "a.b=4MB", UsageError),
    "database URL": (urls.parse, "postgresql://a:b@db-replica.ns.virtual.nomad:5432/a?c=1", ()),
    "image name": (registries.parse_image, "example.org:5000/a/b:1@sha256:00", ()),
    "networks": (parse_networks, "10.0.0.0/8, 2001:db8::/32", ValueError),
    "registry": (
        lambda text: registries.login_path(registries.registry_host(text)),
        "https://Example.org:5000/v2/",
        (),
    ),
    "restic lock": (stale_locks.named_in, LOCK, ()),
    "known servers": (
        lambda text: known_servers.from_json(json.loads(text)),
        json.dumps(SERVERS),
        ValueError,
    ),
    "timeline history": (
        lambda text: archive.parse_history(3, text),
        "1\t0/3000000\tno target\n\n2\t1/A0000028\tno target\n",
        (),
    ),
}


@pytest.mark.parametrize("name", PARSERS)
def test_a_parser_raises_only_its_documented_error(name):
    parse, sample, errors = PARSERS[name]
    assert parse(sample)
    for text in mutations(sample):
        with contextlib.suppress(errors):
            parse(text)


def test_an_unexpected_conntrack_line_does_not_hide_the_others(monkeypatch):
    flow = (("10.0.0.2", 4000), ("10.9.0.1", 5432)), ("10.0.1.2", 5433)
    for text in mutations(FLOW):
        # A port has at most five digits.
        listing = f"{text[:300]}\n{FLOW}"
        monkeypatch.setattr(connections, "run", lambda *_, listing=listing: listing)
        assert list(connections.ConnectionFinder()._flows({"10.0.1.2"}))[-1] == flow


def test_a_damaged_compressed_dump_is_never_read_as_other_sql():
    dump = b"--\n-- PostgreSQL database dump\n--\n" + b"INSERT INTO t VALUES (1);\n" * 50
    rng, compressed = random.Random(1), gzip.compress(dump, mtime=0)
    for _ in range(500):
        data, at = bytearray(compressed), rng.randrange(len(compressed))
        data[at : at + rng.randrange(4)] = rng.randbytes(rng.randrange(4))
        with contextlib.suppress(CliError):
            assert b"".join(from_file(io.BufferedReader(io.BytesIO(data))).chunks) == dump
