"""Compare random sequences of operations on three nodes with Nomad."""
