"""CPU, memory and process limits for nodes."""
