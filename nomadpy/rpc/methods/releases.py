"""Stack.* and Release.*: stacks and their releases."""

from nomadpy.models.calls import Write
from nomadpy.models.stacks.calls import (
    InstanceProbe,
    PageStatuses,
    PromotionNote,
    ReleaseRollback,
    ReleaseScale,
    ReleaseSubmit,
    SecretsRequest,
    UrlProbe,
    UrlStatuses,
)
from nomadpy.rpc.authorization import of_release, of_scaled_stack
from nomadpy.rpc.method import SERVERS, Method, read, write

LIST = read("Release.List", "namespace:read-job")
GET = read("Release.Get", "namespace:read-job")
EVIDENCE = read("Release.Evidence", "namespace:read-logs")
"""It has the paths of requests, which are otherwise shown only with the logs."""
SUBMIT = write(
    "Release.Submit",
    ReleaseSubmit,
    "namespace:submit-job",
    "namespace:register-job",
    authorize=of_release,
    slow=True,
)
GET_STACK = read("Stack.Get", "namespace:read-job")
ROLLBACK = write(
    "Release.Rollback", ReleaseRollback, "namespace:submit-job", "namespace:revert-job", slow=True
)
STACK_VERSIONS = read("Stack.Versions", "namespace:read-job")
NOTE_PROMOTION = write("Stack.NotePromotion", PromotionNote, "namespace:submit-job")
DELETE_STACK = write("Stack.Delete", Write, "namespace:submit-job", "namespace:purge-job")
MATCH_SECRETS = write(
    "Stack.MatchSecrets",
    SecretsRequest,
    "namespace:submit-job",
    "namespace:plan-job",
    "namespace:revert-job",
)
STORE_SECRETS = write("Stack.StoreSecrets", SecretsRequest, "namespace:submit-job")
SCALE = write(
    "Release.Scale",
    ReleaseScale,
    "namespace:submit-job",
    "namespace:scale-job",
    authorize=of_scaled_stack,
    slow=True,
)
PROBE = Method(
    name="ClientIngress.Probe", request=UrlProbe, reply=UrlStatuses, where="node", roles=SERVERS
)
PROBE_INSTANCE = Method(
    name="ClientIngress.ProbeInstance",
    request=InstanceProbe,
    reply=PageStatuses,
    where="node",
    roles=SERVERS,
)
