"""Fault injection in the agent: authorization, launching fault processes (nomadpy/faults/), and
tracking them on servers.
"""
