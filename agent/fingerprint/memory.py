"""Fingerprint the host's memory."""

import psutil

from nomadpy.agent.fingerprint.parts import FingerprintConfig, Part

_MEGABYTE = 1024 * 1024


def fingerprint(config: FingerprintConfig) -> Part:
    """Return the total memory, or the operator's override."""
    total = psutil.virtual_memory().total
    if config.memory_total_mb:
        total = config.memory_total_mb * _MEGABYTE
    return Part(attributes={"memory.totalbytes": str(total)}, memory_mb=total // _MEGABYTE)
