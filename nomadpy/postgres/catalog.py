"""List a database's backups, and the periods that they can restore."""

import itertools
from collections.abc import Sequence

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.models.base import Wire
from nomadpy.postgres import control, sessions
from nomadpy.postgres.image.member.archive import stamp
from nomadpy.postgres.members import ReportedPeriod
from nomadpy.postgres.record import Database


class Period(Wire, frozen=True):
    """Both times can be passed to `postgres restore -to`. open: it grows as WAL is archived."""

    start: str
    end: str
    open: bool


class Backup(Wire, frozen=True):
    """size: of the database, in bytes."""

    label: str
    type: str
    time: str
    size: int
    status: str


class Catalog(Wire, frozen=True):
    """Oldest first."""

    backups: list[Backup]
    periods: list[Period]
    problems: list[str]


def read(client: Client, database: Database) -> Catalog:
    """Have the primary examine the backup location now. Raises CliError."""
    control.require_backups(client, database)
    try:
        report = sessions.call(client, control.capable_primary(client, database.name), "catalog")
    except sessions.CommandError as error:
        raise CliError(f"Cannot list the backups: {error}") from error
    backups = []
    for row in report["backups"]:
        status = "damaged pages" if row["is_damaged"] else "ok"
        status = status if row["is_usable"] else "WAL missing"
        backups.append(
            Backup(row["label"], row["kind"], stamp(row["time_s"]), row["size_bytes"], status)
        )
    rows = periods(msgspec.convert(report["periods"], list[ReportedPeriod]))
    problems = [report["gap"], report["damage"], *notes(rows, report["warnings"])]
    return Catalog(backups, rows, list(filter(None, problems)))


def periods(reported: Sequence[ReportedPeriod], *, is_archiving: bool = True) -> list[Period]:
    """Convert a member's report."""
    return [
        Period(stamp(row.start_s), stamp(row.end_s), row.is_open and is_archiving)
        for row in reported
    ]


def notes(rows: Sequence[Period], warnings: Sequence[str]) -> list[str]:
    """Describe the gaps between periods, and the warnings of the last backup."""
    gaps = [
        f"The time from {before.end} to {after.start} cannot be restored, because WAL is missing."
        for before, after in itertools.pairwise(rows)
    ]
    return gaps + [f"pgBackRest warned during the last backup: {text}" for text in warnings]
