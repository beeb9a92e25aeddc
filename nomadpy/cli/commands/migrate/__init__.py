"""The `migrate-from` command, which copies objects from a running Nomad cluster to this one."""
