"""DNS for service discovery. It is served by the node's proxy process, so it outlives the agent.

`feed.py` and `settings.py` run in the agent. The other modules run in the proxy process: `directory.py` and
`answers.py` hold the logic, and `serving.py` and `forward.py` do the I/O.
"""
