"""Evaluations, plans, deployments and placement explanations."""
