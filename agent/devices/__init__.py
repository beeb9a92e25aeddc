"""Device plugins, which discover the node's devices, reserve them for tasks, and report their stats."""
