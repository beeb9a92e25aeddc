"""Quotas, and how usage counts against them."""
