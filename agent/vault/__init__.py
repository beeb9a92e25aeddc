"""Vault for tasks: logging in, reading secrets and renewing leases. Start at `task_vaults.TaskVaults`."""
