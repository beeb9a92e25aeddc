"""The service proxy: one process per node that gives services stable addresses and load balances connections.

`node_proxy.py` runs in the agent, where it watches the servers' table and starts, updates and polls the process.
The other modules run in the proxy process, which outlives the agent. `table.py` and `balance.py` hold the logic,
and `relay.py` is the data path.
"""
