"""Fault injection in the agent: authorization, launching fault processes (nomadpy/faults/injector/), and
tracking them on servers.
"""
