"""Random sequences of operations, and what tasks experience. They run in the simulator and on real clusters."""
