"""The inputs, outputs and printed results of batch allocations."""
