"""Measure how hosts reach each other before they are set up, and decide what follows from that."""
