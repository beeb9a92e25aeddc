"""What restic's runner, the storage relay and the repair of a repository agree on."""

OUTAGE_WAIT_S = 300.0
"""How long a backup waits for storage or servers that are unavailable."""
ENDPOINT_VARIABLE = "NOMADPY_STORAGE_ENDPOINT"
"""In a block for the storage relay, the URL of the S3 service behind it."""
