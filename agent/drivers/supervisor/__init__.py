"""The supervisor: a small process that is the parent of an allocation's tasks and outlives the agent.

`main`, `tasks`, `process`, `rotation` and `time_index` run in the supervisor, which `fork_server` starts. They import
only a minimal part of the standard library, to keep it under 12 MB. `client` and `fork_client` run in the agent.
"""
