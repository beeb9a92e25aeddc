"""The cluster itself: agents, membership, regions, trust and operator settings."""
