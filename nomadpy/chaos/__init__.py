"""Test a deployed application under faults: find its services and URLs, plan the faults, inject them and watch its health."""
