"""The directories that the client reserves for itself in an allocation directory."""

STATE_DIR = ".nomadpy"
"""Driver state, such as the socket of the supervisor, which starts processes as root."""
ARTIFACTS_DIR = ".artifacts"
"""Downloads in progress, their keys, and the names of completed downloads."""
AGENT_FOLDERS = (STATE_DIR, ARTIFACTS_DIR)
"""No task has one of these names or mounts one, and the API does not show them."""
