"""Isolate tasks and limit their resources: cgroups, users, capabilities, seccomp and OCI bundles."""
