"""The commands that manage hosts over SSH. They run without root, and on macOS as well as Linux."""
