"""Deleted volumes come back from a real restic repository."""

import pytest

from tests.support.compose_site import App, compose_site, service
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow]


def test_up_restores_the_last_backup_of_down_v_or_a_newer_one(tmp_path):
    (repository := tmp_path / "repository").mkdir()
    (password := tmp_path / "password").write_text("secret")
    block = f'repository = "{repository}"\npassword_file = "{password}"'
    with compose_site(config=f"client {{\nvolume_backups {{\n{block}\n}}\n}}\n") as site:
        app = App(site, tmp_path / "shop")
        app.define({"db": service("data:/data")}, volumes={"data": None})
        app.cli("up")
        app.cli("volume", "backup", "schedule", "shop-data", "@yearly")
        app.sh("db", "echo first > /data/rows")
        backup_id = app.cli("down", "-v").partition("after backup ")[2].split()[0]
        assert backup_id in app.cli("volume", "backup", "list", "shop-data")
        assert "No volume matches" in app.cli("volume", "backup", "list", "typo", status=1)
        app.cli("up", "-restore")
        assert app.sh("db", "cat /data/rows") == "first"

        # The schedule came back too. If its backup fails, the volume is set aside.
        moved = repository.rename(tmp_path / "unmounted")
        assert "set aside instead" in app.cli("down", "-v")
        wait(lambda: "deleted" in app.cli("volume", "copy", "list"))
        moved.rename(repository)

        app.cli("up")
        app.sh("db", "echo second >> /data/rows")
        app.cli("volume", "backup", "create", "shop-data")
        app.cli("volume", "backup", "schedule", "shop-data", "@yearly")
        app.cli("down", "-v", "-erase")
        app.cli("volume", "backup", "delete", "shop-data", backup_id)
        assert "without the writes after" in app.cli("up", "-restore")
        assert app.sh("db", "cat /data/rows") == "second"
        assert "@yearly" in app.cli("volume", "status", "shop-data")
        app.cli("up", "-reseed", "shop-data")
        assert "@yearly" in app.cli("volume", "status", "shop-data--2")
        app.cli("down")
