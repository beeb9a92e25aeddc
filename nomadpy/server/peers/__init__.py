"""The other servers of this region: their addresses, log formats and checksums."""
