"""CSI volumes under faults: real clients, simulated plugins and storage."""
