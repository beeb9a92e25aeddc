"""Send and store replicas of host volumes. See docs/concepts/volume-captures.md."""
