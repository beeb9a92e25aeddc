"""The directories that the client reserves for itself in an allocation directory."""

STATE_DIR = ".nomadpy"
"""What drivers keep, such as the socket of the supervisor, which starts processes as root."""
ARTIFACTS_DIR = ".artifacts"
"""Downloads that are under way, keys for them, and names of those that are done."""
AGENT_FOLDERS = (STATE_DIR, ARTIFACTS_DIR)
"""No task has one of these names or mounts one, and the API does not show them."""
