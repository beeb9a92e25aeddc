"""The process that injects one fault into an agent: its effect, timer and status reports.

It imports neither the server nor the client, so that it starts quickly. The agent's side is in nomadpy/faults/control/.
"""
