"""Stop allocations whose lease has expired. The servers' side is nomadpy/server/workloads/fencing/."""
