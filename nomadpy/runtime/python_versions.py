"""The Python versions that nomadpy is tested on and installs on without a compiler.

Hosts run their distribution's Python, so the oldest is Debian 12's. The newest needs a Rust compiler except on x86_64 Linux.
"""

SUPPORTED = ((3, 11), (3, 12), (3, 13), (3, 14), (3, 15))
"""`./run` reads this line, and a test compares it with `requires-python` and the manual."""

RANGE = "{}.{} to {}.{}".format(*SUPPORTED[0], *SUPPORTED[-1])
