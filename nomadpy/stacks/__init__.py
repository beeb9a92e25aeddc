"""Stacks: the jobs, secrets and volumes from one import, managed as a unit."""
