"""KV.* and Session.*: the built-in Consul's KV store and sessions. Bodies are Consul's JSON."""

from nomadpy.models import calls
from nomadpy.rpc.kv_authorization import (
    of_read_keys,
    of_read_sessions,
    of_transaction,
    of_written_key,
    of_written_session,
)
from nomadpy.rpc.method import Method, read, write

GET = read("KV.Get", "kv:read", "kv:list", authorize=of_read_keys)
"""`id` is a key, or a prefix if the flag `recurse` or `keys` is present.

Returns an array of `KVPair`, or of key names with `keys`, which the flag `separator` truncates.
The array is empty, with an index to block on, if nothing matches. The flag `local` leaves out shared
namespaces.
"""

APPLY = write("KV.Apply", calls.KVWrite, "kv:write", authorize=of_written_key)
"""Returns `true`, or `false` if a check-and-set or lock operation lost."""

TRANSACTION = Method(
    name="KV.Transaction",
    request=calls.KVTransaction,
    reply=calls.KVTransactionReply,
    where="leader",
    needs=("kv:read", "kv:write"),
    authorize=of_transaction,
)

LIST_SESSIONS = read("Session.List", "kv:read", authorize=of_read_sessions)
"""Returns an array: the session `id`, those of the node in the flag `node`, or all."""

CREATE_SESSION = write(
    "Session.Create", calls.SessionCreate, "kv:write", authorize=of_written_session
)
RENEW_SESSION = write("Session.Renew", calls.Write, "kv:write", authorize=of_written_session)
DESTROY_SESSION = write("Session.Destroy", calls.Write, "kv:write", authorize=of_written_session)
