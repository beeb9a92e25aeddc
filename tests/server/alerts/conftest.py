import pytest

from tests.support.webhook_receiver import receiving


@pytest.fixture
def receiver():
    with receiving() as started:
        yield started
