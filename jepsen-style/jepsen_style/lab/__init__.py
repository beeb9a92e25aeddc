"""Throwaway hosts with real systemd, sshd and apt, whose power cuts lose unsynced writes. README.md describes them."""
