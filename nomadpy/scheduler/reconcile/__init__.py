"""Reconcile a job's actual allocations with its desired allocations."""
