"""RPC requests, and the replies that are not an `Answer`. The methods are in rpc/methods/."""

from nomadpy.models.calls.base import *
from nomadpy.models.calls.catalog import *
from nomadpy.models.calls.cluster import *
from nomadpy.models.calls.csi import *
from nomadpy.models.calls.diagnostics import *
from nomadpy.models.calls.from_agents import *
from nomadpy.models.calls.identities import *
from nomadpy.models.calls.jobs import *
from nomadpy.models.calls.kv import *
from nomadpy.models.calls.overlay import *
from nomadpy.models.calls.servers import *
from nomadpy.models.calls.services import *
from nomadpy.models.calls.to_agents import *
from nomadpy.models.calls.variables import *
