"""The base class of all commands."""

import msgspec


class Command(msgspec.Struct, frozen=True):
    """A change to the replicated state. Each subclass has an integer tag that is unique among the core and all features."""
