"""The agent's side of faults: whether one is allowed, the start of its process (nomadpy/faults/), and the servers' list."""
