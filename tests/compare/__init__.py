"""Run the same probes on Nomad and on nomadpy, and compare what they observe. See README.md."""
