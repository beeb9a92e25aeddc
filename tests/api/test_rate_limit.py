"""Rate limits per client address."""

import pytest

from nomadpy.api.rate_limit import MAX_CLIENTS, ClientLimit, TooManyRequestsError


def make_limit() -> ClientLimit:
    return ClientLimit(burst=3, per_s=0.5, what="logins")


def test_the_limit_refills_over_time() -> None:
    limit = make_limit()
    for _ in range(3):
        limit.take("10.0.0.1", 0)
    with pytest.raises(TooManyRequestsError, match="a burst of 3, then") as caught:
        limit.take("10.0.0.1", 1)
    assert caught.value.status == 429
    limit.take("10.0.0.1", 2)
    with pytest.raises(TooManyRequestsError):
        limit.take("10.0.0.1", 2)
    limit.take("10.0.0.2", 2)


def test_an_ipv6_prefix_counts_as_one_client() -> None:
    limit = make_limit()
    for last in range(3):
        limit.take(f"2001:db8::{last}", 0)
    with pytest.raises(TooManyRequestsError):
        limit.take("2001:db8::ffff", 0)
    limit.take("2001:db8:0:1::1", 0)


def test_the_client_table_is_bounded() -> None:
    limit = make_limit()
    for number in range(MAX_CLIENTS + 10):
        limit.take(f"client {number}", 0)
    assert len(limit._clients) == MAX_CLIENTS
