"""The Python versions that nomadpy is tested on and installs on without a compiler."""

SUPPORTED = ((3, 11), (3, 12), (3, 13), (3, 14))
