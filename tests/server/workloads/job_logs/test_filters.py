"""The filters of a log request."""

import pytest

from nomadpy.models.calls.job_logs import JobLogsRead
from nomadpy.models.envelope import QueryOptions
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.server.workloads.job_logs.filters import node_request

SECOND = 1_000_000_000
NOW = 1_767_268_800  # date -d 2026-01-01T12:00:00Z +%s


@pytest.mark.parametrize(
    ("text", "ago_s"),
    [
        ("90m", 5400),
        ("2d", 172_800),
        ("1d12h", 129_600),
        ("2026-01-01", 43_200),
        ("2026-01-01T11:00", 3600),
        ("2026-01-01 11:00:00", 3600),
        ("2026-01-01T11:59:59.000000Z", 1),
        ("2026-01-01T12:00:00+02:00", 7200),
    ],
)
def test_a_time_is_a_duration_before_now_or_a_date_that_defaults_to_utc(text, ago_s):
    request = node_request(JobLogsRead(job_id="web", since=text), NOW * SECOND)
    assert request.since_ns == (NOW - ago_s) * SECOND


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"job_id": ""}, "missing job ID"),
        ({"options": QueryOptions(namespace="*")}, "select one namespace"),
        ({"since": "yesterday"}, 'invalid since "yesterday": use a duration'),
        ({"until": "-1h"}, "invalid until"),
        ({"since": "2026-13-01"}, "invalid since"),
        ({"since": "1h", "until": "2h"}, "durations count back from now"),
        ({"follow": True, "until": "1h"}, "mutually exclusive"),
        ({"grep": "("}, "missing closing"),
        ({"grep": "a" * 1025}, "longer than 1024"),
        ({"grep": r"\pL{10}"}, "too complex"),
    ],
)
def test_invalid_filters_are_rejected_with_the_reason(fields, message):
    with pytest.raises(InvalidRequestError, match=message):
        node_request(JobLogsRead(**{"job_id": "web", **fields}), NOW * SECOND)
