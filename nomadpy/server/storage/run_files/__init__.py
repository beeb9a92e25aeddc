"""The files of runs, which clients keep in the same blob store as images."""
