"""The recovery file's format, and its protection against being overwritten."""

import json
import random

import pytest
from msgspec.structs import replace

from nomadpy.api_client.errors import CliError
from nomadpy.backups import layout, recovery_file
from nomadpy.backups.encryption import generate_key
from nomadpy.local.backups import RecoveryTarget
from nomadpy.runtime.errors import ConfigError

# Users keep these files for years, so this must always parse.
VERSION_1 = json.dumps(
    {
        "Version": 1,
        "ClusterID": "0123abcd",
        "Storage": {
            "URL": "s3://acme/prod",
            "Endpoint": "http://127.0.0.1:1",
            "AccessKeyID": "key",
            "SecretAccessKey": "hunter2",
        },
        "Keys": {"StateKey": generate_key().split()[-1], "Password": "hunter2"},
    }
)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_file_is_read_in_any_editors_encoding(encoding):
    recovery = recovery_file.parse(VERSION_1.encode(encoding), "file")
    assert layout.restic_repository(recovery.storage) == "s3:http://127.0.0.1:1/acme/prod/volumes"


def test_a_file_with_other_keys_is_never_replaced(tmp_path):
    recovery, path = recovery_file.parse(VERSION_1.encode(), "file"), tmp_path / "file"
    recovery_file.write(path, recovery)
    with pytest.raises(ConfigError, match="other backups"):
        recovery_file.write(path, replace(recovery, keys=replace(recovery.keys, password="new")))
    with pytest.raises(CliError, match="another cluster"):
        RecoveryTarget("ffffffff", str(path))
    assert recovery_file.read(path) == recovery


@pytest.mark.parametrize(
    ("data", "cause"),
    [
        (VERSION_1[:-9].encode(), "truncated"),
        (
            VERSION_1.replace('"Password"', '"Pasword"').encode(),
            "missing required field `Password`",
        ),
        (VERSION_1.replace('"hunter2"}}', "2222}}").encode(), r"got `int` - at `\$.Keys.Password`"),
        (VERSION_1.replace('"', "\u201c").encode("cp1252"), "line 1, column 2; save it as UTF-8"),
    ],
)
def test_the_error_for_a_damaged_file_gives_the_cause(data, cause):
    with pytest.raises(ConfigError, match=cause):
        recovery_file.parse(data, "file")


def test_a_damaged_file_causes_an_error_without_secrets():
    rng = random.Random(0)
    for _ in range(1000):
        data, at = bytearray(VERSION_1.encode()), rng.randrange(len(VERSION_1))
        data[at : at + rng.randrange(4)] = rng.randbytes(rng.randrange(4))
        try:
            shown = repr(recovery_file.parse(bytes(data), "file"))
        except ConfigError as error:
            shown = error.message
        assert "hunter" not in shown
