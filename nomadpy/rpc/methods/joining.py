"""Cluster.*: the cluster CA, join tokens, joining hosts and certificate renewal."""

from nomadpy.models import calls
from nomadpy.models.cluster import joining
from nomadpy.rpc.authorization import open_to_all
from nomadpy.rpc.method import AGENTS, Method, read, write

AUTHORITY = read("Cluster.Authority", authorize=open_to_all)
SET_AUTHORITY = write("Cluster.SetAuthority", joining.AuthorityWrite, "management")

LIST_TOKENS = read("Cluster.ListJoinTokens", "management")
JOIN_HISTORY = read("Cluster.JoinHistory", "management")
CREATE_TOKEN = write("Cluster.CreateJoinToken", joining.JoinTokenWrite, "management")
DELETE_TOKEN = write("Cluster.DeleteJoinToken", calls.Write, "management")

JOIN = write("Cluster.Join", joining.Join, authorize=open_to_all)
"""The join token is the caller's only credential."""

# Not forwarded, because only the receiving server sees the certificate to renew.
RENEW = Method(
    name="Cluster.RenewCertificate",
    request=joining.Renewal,
    reply=joining.Renewed,
    where="any",
    roles=AGENTS,
)
