"""File ownership for a server that runs as its own user. Needs root."""

import stat

import pytest

from nomadpy.provisioning.local.machine import Machine, configuration
from nomadpy.provisioning.local.service import share_private_files

pytestmark = pytest.mark.real_time

SERVICE = 4321


@pytest.mark.parametrize(
    ("key", "owner"), [("etc/ring.key", SERVICE), ("outside.key", 0), ("etc/link.key", 0)]
)
def test_a_new_server_can_read_its_private_settings_and_only_the_keys_next_to_them(
    tmp_path, key, owner
):
    config = tmp_path / "etc"
    config.mkdir()
    for name in ("etc/own.hcl", "etc/admin.env", "etc/ring.key", "outside.key"):
        (tmp_path / name).touch(0o600)
    (config / "nomadpy.hcl").write_text(configuration(Machine(config, tmp_path, True, False)))
    (config / "link.key").symlink_to(tmp_path / "outside.key")
    (config / "own.hcl").write_text(f'keyring "file" {{\n  path = "{tmp_path / key}"\n}}\n')

    share_private_files(config, SERVICE, SERVICE)

    def access(path):
        status = path.stat()
        return status.st_uid, status.st_gid, stat.S_IMODE(status.st_mode)

    assert access(config / "own.hcl") == (0, SERVICE, 0o640)
    assert access(config / "admin.env") == (0, 0, 0o600)
    assert access(tmp_path / key) == (owner, owner, 0o600)
