"""Wait for a state of a simulated cluster."""

import functools

from tests.support import waiting

until = functools.partial(waiting.until, every_s=0.1)
