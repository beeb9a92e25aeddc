"""ACL.*: auth methods, binding rules and logins.

Listing auth methods and logging in require no token.
"""

from nomadpy.models import calls
from nomadpy.models.access import login
from nomadpy.rpc.authorization import open_to_all
from nomadpy.rpc.method import read, write

LIST_METHODS = read("ACL.ListAuthMethods", authorize=open_to_all)
GET_METHOD = read("ACL.GetAuthMethod", "management")
UPSERT_METHOD = write("ACL.UpsertAuthMethods", login.AuthMethodWrite, "management")
DELETE_METHOD = write("ACL.DeleteAuthMethods", calls.Write, "management")

LIST_RULES = read("ACL.ListBindingRules", "management")
GET_RULE = read("ACL.GetBindingRule", "management")
UPSERT_RULE = write("ACL.UpsertBindingRules", login.BindingRuleWrite, "management")
DELETE_RULE = write("ACL.DeleteBindingRules", calls.Write, "management")

# The leader waits for identity providers.
LOGIN = write("ACL.Login", login.Login, slow=True, authorize=open_to_all)
AUTH_URL = write("ACL.OIDCAuthURL", login.AuthURL, slow=True, authorize=open_to_all)
COMPLETE_AUTH = write("ACL.OIDCCompleteAuth", login.CompleteAuth, slow=True, authorize=open_to_all)
