"""The directories that the client reserves for itself in an allocation directory."""

STATE_DIR = ".nomadpy"
"""Driver state, such as the socket of the supervisor, which starts processes as root."""
ARTIFACTS_DIR = ".artifacts"
"""Downloads in progress, their keys, and the names of completed downloads."""
AGENT_FOLDERS = (STATE_DIR, ARTIFACTS_DIR)
"""Tasks cannot use these names or mount these directories, and the API hides them."""
SCRATCH_DIR = "alloc/scratch"
"""A missing mount source below it is created writable by every user, since containers may run as any."""
