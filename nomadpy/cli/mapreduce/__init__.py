"""`mapreduce`: the command, the coordinator that runs in it, and its sessions with the workers."""
