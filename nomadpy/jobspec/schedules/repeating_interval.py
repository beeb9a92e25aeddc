"""Compute the launches of an ISO 8601 repeating interval, such as `R10/2026-01-01T00:00:00Z/PT1H`.

Launch k is the start plus k periods, so no counter is stored and a monthly launch on the 31st does not drift.
Years, months, weeks, and days follow the time zone's calendar; hours, minutes, and seconds are elapsed time.
"""

import bisect
import calendar
import re
from datetime import UTC, datetime, timedelta, tzinfo
from typing import NamedTuple

_OPENING = re.compile(r"\s*R(\d{0,10}|-1)/", re.IGNORECASE)
_PERIOD = re.compile(
    r"P(?:(\d{1,4})Y)?(?:(\d{1,5})M)?(?:(\d{1,6})W)?(?:(\d{1,7})D)?"
    r"(?:T(?:(\d{1,8})H)?(?:(\d{1,9})M)?(?:(\d{1,10})S)?)?"
)
_NEVER_S = 1 << 40
"""A time beyond the last supported year, which also exceeds any possible launch count."""


class Period(NamedTuple):
    """An ISO 8601 duration."""

    months: int
    days: int
    seconds: int

    @property
    def about_s(self) -> int:
        """The approximate length in seconds, assuming 30-day months."""
        return (self.months * 30 + self.days) * 86400 + self.seconds


class Repeats(NamedTuple):
    """A repeating interval.

    launches: the total count, or None for unlimited. start: in the job's time zone unless it has an offset.
    """

    launches: int | None
    start: datetime
    period: Period

    def next_s(self, after_s: int, zone: tzinfo) -> int | None:
        """Return the first launch strictly after a Unix time, or None if there is none."""
        numbers = range(_NEVER_S if self.launches is None else self.launches)
        number = bisect.bisect_right(
            numbers, after_s, key=lambda index: self._launch_s(index, zone)
        )
        launch_s = self._launch_s(number, zone)
        return launch_s if number in numbers and launch_s < _NEVER_S else None

    def _launch_s(self, number: int, zone: tzinfo) -> int:
        start, period = self.start, self.period
        try:
            local = start.replace(tzinfo=start.tzinfo or zone)
            if str(zone) != "UTC":
                local = local.astimezone(zone)
            if number and (period.months or period.days):
                year, month = divmod(local.year * 12 + local.month - 1 + number * period.months, 12)
                day = min(local.day, calendar.monthrange(year, month + 1)[1])
                local = local.replace(year, month + 1, day) + timedelta(number * period.days)
            elapsed = timedelta(seconds=number * period.seconds)
            return int((local.astimezone(UTC) + elapsed).timestamp())
        except OverflowError, ValueError:
            return _NEVER_S


def is_repeat(spec: str) -> bool:
    """Whether a schedule is meant as a repeating interval, and not as a cron expression."""
    return _OPENING.match(spec) is not None


def parse_repeats(spec: str) -> Repeats:
    """Parse `Rn/START/PERIOD`. Raises ValueError naming the invalid part."""
    parts = spec.strip().upper().split("/")
    if len(parts) != 3 or not is_repeat(spec):
        raise ValueError(
            "expected a count, a start time, and a period, such as R10/2026-01-01T00:00:00Z/PT1H"
        )
    try:
        start = datetime.fromisoformat(parts[1]).replace(microsecond=0)
    except ValueError as cause:
        raise ValueError("the start must be a timestamp such as 2026-01-01T00:00:00Z") from cause
    count = parts[0][1:]
    return Repeats(int(count) if count.isdecimal() else None, start, _period(parts[2]))


def _period(text: str) -> Period:
    match = _PERIOD.fullmatch(text)
    if match is None:
        raise ValueError(
            "the period must be a duration such as P1D or PT1H30M (hours, minutes, and seconds go after the T)"
        )
    years, months, weeks, days, hours, minutes, seconds = map(int, match.groups("0"))
    period = Period(years * 12 + months, weeks * 7 + days, hours * 3600 + minutes * 60 + seconds)
    if not any(period):
        raise ValueError("the period must be at least one second")
    return period
