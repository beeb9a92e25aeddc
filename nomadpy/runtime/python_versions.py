"""The Python versions that nomadpy is tested on and installs on without a compiler."""

SUPPORTED = ((3, 11), (3, 12), (3, 13), (3, 14))
"""`./run` reads this line, and a test compares it with `requires-python` and the manual."""

RANGE = "{}.{} to {}.{}".format(*SUPPORTED[0], *SUPPORTED[-1])
