"""ACL.*: policies, tokens and roles.

Methods without `needs` do their own checks, because everyone can read their own token, policies and roles.
"""

from nomadpy.models import calls
from nomadpy.models.access import acl_requests
from nomadpy.rpc.authorization import open_to_all
from nomadpy.rpc.method import read, write

LIST_POLICIES = read("ACL.ListPolicies")
GET_POLICY = read("ACL.GetPolicy")
UPSERT_POLICY = write("ACL.UpsertPolicies", acl_requests.PolicyWrite, "management")
DELETE_POLICY = write("ACL.DeletePolicies", calls.Write, "management")

# Only the first caller succeeds.
BOOTSTRAP = write("ACL.Bootstrap", acl_requests.BootstrapWrite, authorize=open_to_all)
LIST_TOKENS = read("ACL.ListTokens", "management")
GET_TOKEN = read("ACL.GetToken")
SELF = read("ACL.WhoAmI")
UPSERT_TOKEN = write("ACL.UpsertTokens", acl_requests.TokenWrite, "management")
DELETE_TOKEN = write("ACL.DeleteTokens", calls.Write, "management")

# Authorized by the caller's own token, or by the one-time secret derived from it.
UPSERT_ONE_TIME_TOKEN = write("ACL.UpsertOneTimeToken", calls.Write)
EXCHANGE_ONE_TIME_TOKEN = write(
    "ACL.ExchangeOneTimeToken", acl_requests.OneTimeTokenExchange, authorize=open_to_all
)

LIST_ROLES = read("ACL.ListRoles")
GET_ROLE = read("ACL.GetRoleByID")
GET_ROLE_BY_NAME = read("ACL.GetRoleByName")
UPSERT_ROLE = write("ACL.UpsertRoles", acl_requests.RoleWrite, "management")
DELETE_ROLE = write("ACL.DeleteRolesByID", calls.Write, "management")

# For a joining node.
INTRODUCE = write("ACL.CreateClientIntroductionToken", calls.NodeIntroduction, "node:write")
