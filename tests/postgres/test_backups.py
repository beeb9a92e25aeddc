"""The member's backup and restore code, with the real PostgreSQL and pgBackRest."""

import subprocess
from pathlib import Path

import pytest
from jepsen_style.fixtures.postgres import base_image_archive

from nomadpy.postgres.job import IMAGE_CONTEXT
from tests.docs import doc_shell
from tests.support.docs.doc_steps import steps_of
from tests.support.partners import partner

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

SCRIPT = """
import collections, shutil
from member import backups, seed
from member.local import DATA, run, sql

def pg_ctl(*arguments):
    run("pg_ctl", "-D", str(DATA), "-l", "/tmp/log", "-o", "-k /tmp", *arguments)

settings = collections.defaultdict(str, id="db-1", backup="volume:b", retention_days="1")
backups.configure(settings)
seed.create(settings)
pg_ctl("start")
sql('''
    CREATE TABLE orders AS SELECT 42;
    ALTER ROLE app RENAME TO shop;
    ALTER SYSTEM SET archive_mode = on;
    ALTER SYSTEM SET archive_command = 'pgbackrest --stanza=db-1 archive-push %p';
    ALTER SYSTEM SET idle_session_timeout = 100;
    ALTER SYSTEM SET statement_timeout = 1;
    ALTER SYSTEM SET default_transaction_read_only = on;
''')
pg_ctl("restart")
backups.back_up(settings)
pg_ctl("stop")
shutil.rmtree(DATA)
seed.create(settings | {"restore_source": "db"})
pg_ctl("start")
print(sql("TABLE orders") + seed.restore_warning())
"""


def test_the_users_parameters_and_roles_do_not_break_a_backup_or_a_restore():
    # https://github.com/pgbackrest/pgbackrest/issues/2789
    image = subprocess.check_output(["docker", "import", base_image_archive()], text=True).strip()
    command = [
        *("docker", "run", "--rm", "--init", "--network=none", "--user=postgres"),
        *(f"--tmpfs=/{name}:mode=777" for name in ("data", "backups", "secrets")),
        f"--volume={IMAGE_CONTEXT}:/opt:ro",
        "--workdir=/opt",
        "--env=PATH=/usr/lib/postgresql/17/bin:/usr/bin",
        "--env=PGHOST=/tmp",
        "--env=PGBACKREST_CONFIG=/secrets/pgbackrest.conf",
        *(image, "python3", "-c", SCRIPT),
    ]
    try:
        assert subprocess.check_output(command, text=True) == "42\n"
    finally:
        subprocess.run(["docker", "rmi", image], check=True)


@pytest.mark.parametrize("page", ["cluster_backups.md", "everyday.md"])
def test_every_command_of_the_page_works(page, tmp_path):
    base_image_archive()
    partner("minio", "minio-server")
    failure, transcript = doc_shell.run(steps_of(Path(__file__).with_name(page)), tmp_path)
    assert not failure, f"{transcript}\n{failure}"
