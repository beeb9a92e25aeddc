"""A relay that reports the calls of one allocation, and fails the one that `chaos -explore` selects."""
