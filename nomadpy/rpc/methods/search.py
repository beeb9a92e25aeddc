"""Search.*: search across object types."""

from nomadpy.rpc.method import read

PREFIX = read("Search.Prefix")
FUZZY = read("Search.Fuzzy")
