"""Search.*: search across object types."""

from __future__ import annotations

from nomadpy.rpc.method import read

PREFIX = read("Search.Prefix")
FUZZY = read("Search.Fuzzy")
