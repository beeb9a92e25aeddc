"""This host as the scheduler sees it: registration, heartbeats, capacity and pressure."""
