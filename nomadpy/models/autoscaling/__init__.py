"""Scaling policies, node pool scaling and resource recommendations."""
