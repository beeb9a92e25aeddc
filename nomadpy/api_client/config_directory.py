"""Locate the user's CLI configuration."""

import os


def config_directory() -> str:
    """Return the directory of the contexts file, or "" if the environment names no home directory."""
    if directory := os.environ.get("NOMADPY_CONFIG_DIR"):
        return directory
    if base := os.environ.get("XDG_CONFIG_HOME"):
        return os.path.join(base, "nomadpy")
    home = os.environ.get("HOME")
    return os.path.join(home, ".config", "nomadpy") if home else ""
