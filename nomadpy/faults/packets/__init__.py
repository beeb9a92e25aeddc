"""Packet fault injection, with one process forwarding all traffic between hosts."""
