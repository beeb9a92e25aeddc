"""Which token a template without its own sends to an external Consul."""

from unittest.mock import AsyncMock, Mock

import pytest

from nomadpy.agent.consul.client import ConsulClient
from nomadpy.agent.consul.external import Consul, ExternalConsul
from nomadpy.agent.consul.task_login import TaskLogins
from nomadpy.config.blocks import ClientTemplate
from nomadpy.daemon.setup.client_settings import template_settings
from nomadpy.jobspec.template.inputs import Input


@pytest.mark.parametrize(("allowed", "sent"), [(True, "agent"), (False, "")])
async def test_templates_use_the_agents_token_only_if_allowed(allowed, sent, monkeypatch, tmp_path):
    send = AsyncMock(return_value=(200, 1, b"[]"))
    monkeypatch.setattr(ConsulClient, "_send", send)
    monkeypatch.setattr(TaskLogins, "workload", lambda *_: None)
    settings = template_settings(ClientTemplate(use_client_consul_token=allowed))
    consul = ExternalConsul(
        Consul(token="agent"),
        *[Mock()] * 4,
        state_dir=tmp_path,
        shares_token=settings.use_client_consul_token,
        **dict.fromkeys(("node_id", "is_running", "publish")),
    )
    await consul.reader(Mock())[1](Input(kind="key", name="a"), 0)
    assert send.call_args.args[-1] == sent
