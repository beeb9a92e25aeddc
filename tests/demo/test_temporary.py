"""The demo's directory is removed however the demo ends."""

import signal

import pytest

from nomadpy.demo.temporary import folder_of_demo


def test_the_directory_is_removed_when_the_output_pipe_closes() -> None:
    handler = signal.getsignal(signal.SIGTERM)
    try:
        with pytest.raises(BrokenPipeError), folder_of_demo() as (directory, _):
            raise BrokenPipeError
    finally:
        signal.signal(signal.SIGTERM, handler)
    assert not directory.exists()
