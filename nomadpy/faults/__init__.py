"""The process that holds one fault of a node: its effect, its timer and its reports.

It imports neither server nor agent, so that it starts quickly. The agent's side is in daemon/faults/.
"""
