"""KV.* and Session.*: the built-in Consul's KV store and sessions. Bodies are Consul's JSON."""

from __future__ import annotations

from nomadpy.models import calls
from nomadpy.rpc.authorization import by_rows
from nomadpy.rpc.method import Method, read, write

GET = read("KV.Get", authorize=by_rows)
"""`id` is a key, or a prefix if the flag `recurse` or `keys` is present.

Returns an array of `KVPair`, or of key names with `keys`, which the flag `separator` truncates.
The array is empty, with an index to block on, if nothing matches.
"""

APPLY = write("KV.Apply", calls.KVWrite, authorize=by_rows)
"""Returns `true`, or `false` if a check-and-set or lock operation lost."""

TRANSACTION = Method(
    name="KV.Transaction",
    request=calls.KVTransaction,
    reply=calls.KVTransactionReply,
    where="leader",
    authorize=by_rows,
)

LIST_SESSIONS = read("Session.List", authorize=by_rows)
"""Returns an array: the session `id`, those of the node in the flag `node`, or all."""

CREATE_SESSION = write("Session.Create", calls.SessionCreate, authorize=by_rows)
RENEW_SESSION = write("Session.Renew", calls.Write, authorize=by_rows)
DESTROY_SESSION = write("Session.Destroy", calls.Write, authorize=by_rows)
