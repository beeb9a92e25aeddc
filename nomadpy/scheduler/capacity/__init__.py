"""Node capacity: what is allocatable, what is in use, and whether more fits."""
