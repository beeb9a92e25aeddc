"""Test how a service tolerates faults: probes, a fault schedule, and results for each fault."""
