"""/v1/alerts, with its channels and silences."""

from nomadpy.api.context import Route
from nomadpy.api.rpc_handlers import reader, upserter, writer
from nomadpy.models.cluster.alerts import (
    AlertChannelSpec,
    AlertSilenceSpec,
    ChannelWrite,
    SilenceWrite,
)
from nomadpy.rpc.methods import alerts

_set_channel = upserter(
    alerts.SET_CHANNEL,
    AlertChannelSpec,
    lambda body, options: ChannelWrite(spec=body, options=options),
    key="name",
    mismatch="Channel name does not match request path",
    conditional=True,
)
_set_silence = upserter(
    alerts.SET_SILENCE,
    AlertSilenceSpec,
    lambda body, options: SilenceWrite(spec=body, options=options),
    key="",
    mismatch="",
    conditional=True,
)

ROUTES = [
    Route("GET", "/v1/cluster/hosts", reader(alerts.SURVEY_HOSTS)),
    Route("GET", "/v1/alerts", reader(alerts.LIST)),
    Route("GET", "/v1/alerts/channels", reader(alerts.CHANNELS)),
    Route("PUT POST", "/v1/alerts/channel/{name}/test", writer(alerts.TEST_CHANNEL)),
    Route("PUT POST", "/v1/alerts/channel/{name}", _set_channel),
    Route("DELETE", "/v1/alerts/channel/{name}", writer(alerts.DELETE_CHANNEL, conditional=True)),
    Route("GET", "/v1/alerts/silences", reader(alerts.SILENCES)),
    Route("PUT POST", "/v1/alerts/silences", _set_silence),
    Route("DELETE", "/v1/alerts/silence/{id}", writer(alerts.DELETE_SILENCE)),
]
