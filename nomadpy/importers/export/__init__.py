"""Export jobs to other orchestrators' formats."""
