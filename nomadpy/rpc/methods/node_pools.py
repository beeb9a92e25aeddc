"""NodePool.*: node pools."""

from nomadpy.models import calls
from nomadpy.rpc.authorization import by_rows, of_jobs_in_pool, of_nodes_in_pool, of_written_pool
from nomadpy.rpc.method import read, write

LIST = read("NodePool.List", "node_pool:read", authorize=by_rows)
GET = read("NodePool.Get", "node_pool:read")
NODES = read("NodePool.Nodes", "node_pool:read", authorize=of_nodes_in_pool)
SCALING = read("NodePool.Scaling", "node_pool:read", authorize=of_nodes_in_pool)
JOBS = read("NodePool.Jobs", "node_pool:read", authorize=of_jobs_in_pool)

UPSERT = write("NodePool.Upsert", calls.NodePoolWrite, "node_pool:write", authorize=of_written_pool)
DELETE = write("NodePool.Delete", calls.Write, "node_pool:delete")
