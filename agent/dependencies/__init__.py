"""Monitor the programs and devices that a client depends on, and report the failing ones to the servers."""
