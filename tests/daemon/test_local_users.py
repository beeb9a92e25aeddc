"""A dev agent that runs as root serves no other local user."""

import os
import socket

import pytest

from nomadpy.config.load import load_text
from nomadpy.daemon.local_users import local_users
from nomadpy.runtime.network.peer_user import is_peer_among

FLAGS = {"server": True, "data_dir": "/var/lib/nomadpy"}


@pytest.mark.parametrize(
    ("text", "dev", "uid", "is_limited"),
    [
        ("", True, 0, True),
        ("", True, 1000, False),
        ("", False, 0, False),
        ("acl { enabled = true }", True, 0, False),
        ("acl { allow_unauthenticated = true }", True, 0, False),
    ],
)
def test_only_an_unprotected_dev_agent_of_root_limits_users(
    monkeypatch, text, dev, uid, is_limited
):
    monkeypatch.setattr(os, "geteuid", lambda: uid)
    monkeypatch.setenv("SUDO_UID", "1234")
    users = local_users(load_text(text, flags=FLAGS, dev=dev))
    assert users == ({0, 1234, 65534} if is_limited else set())


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("family", "host"), [(socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1")]
)
def test_a_peer_has_its_own_user_and_none_after_it_closed(family, host):
    with socket.create_server((host, 0), family=family) as server:
        client = socket.create_connection(server.getsockname()[:2])
        with client, server.accept()[0] as accepted:
            assert is_peer_among(accepted, {os.geteuid()})
            assert not is_peer_among(accepted, {os.geteuid() + 1})
            client.close()
            assert not is_peer_among(accepted, {0, os.geteuid()})
