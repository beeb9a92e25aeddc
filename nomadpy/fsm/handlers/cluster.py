"""Apply commands for cluster settings, root keys, join tokens and certificates."""

from __future__ import annotations

from nomadpy.fsm import commands
from nomadpy.fsm.handlers import Handlers
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.tables import joining, operator, regions, trust


def _scheduler_config_set(tx: Transaction, c: commands.SchedulerConfigSet) -> object:
    return operator.set_scheduler_config(tx, c.config, c.cas)


def _autopilot_config_set(tx: Transaction, c: commands.AutopilotConfigSet) -> object:
    return operator.set_autopilot_config(tx, c.config, c.cas)


def _root_key_upsert(tx: Transaction, c: commands.RootKeyUpsert) -> None:
    operator.upsert_root_key(tx, c.key, full=c.full)


def _root_key_delete(tx: Transaction, c: commands.RootKeyDelete) -> None:
    operator.delete_root_key(tx, c.key_id, force=c.force)


def _cluster_metadata_set(tx: Transaction, c: commands.ClusterMetadataSet) -> object:
    return operator.set_cluster_metadata(tx, c.cluster_id, log_format=c.log_format).cluster_id


def _log_format_set(tx: Transaction, c: commands.LogFormatSet) -> None:
    operator.raise_log_format(tx, c.version)


def _node_authority_set(tx: Transaction, c: commands.NodeAuthoritySet) -> None:
    joining.set_node_authority(tx, c.authority)


def _join_token_upsert(tx: Transaction, c: commands.JoinTokenUpsert) -> None:
    joining.upsert_join_token(tx, c.token)


def _join_token_delete(tx: Transaction, c: commands.JoinTokenDelete) -> None:
    joining.delete_join_token(tx, c.id)


def _join_token_use(tx: Transaction, c: commands.JoinTokenUse) -> None:
    joining.use_join_token(tx, c.id, c.role, c.machine)
    if tx.log_format() >= trust.SINCE_FORMAT:
        trust.record_join(tx, c.machine, c.role)


def _agent_certificates_upsert(tx: Transaction, c: commands.AgentCertificatesUpsert) -> None:
    trust.record_certificates(tx, c.seen)


def _agent_certificates_delete(tx: Transaction, c: commands.AgentCertificatesDelete) -> None:
    trust.forget_certificates(tx, c.ids)


def _certificates_revoke(tx: Transaction, c: commands.CertificatesRevoke) -> None:
    trust.revoke(tx, c.revocations)


def _ca_rotation_start(tx: Transaction, c: commands.CARotationStart) -> None:
    trust.start_rotation(tx, c.ca, c.link, c.replaces, skip_offline=c.skip_offline)


def _ca_rotation_step(tx: Transaction, c: commands.CARotationStep) -> None:
    trust.finish_phase(tx, c.phase, c.start_time)


def _noop(_tx: Transaction, _: commands.Noop) -> None:
    """Nothing."""


def _region_servers_set(tx: Transaction, c: commands.RegionServersSet) -> None:
    regions.set_servers(tx, c.region, c.servers)


def _replicate(tx: Transaction, c: commands.Replicate) -> None:
    regions.drop_copies(tx, c.source, c.dropped)
    regions.put_copies(tx, c.source, c.rows)


HANDLERS: Handlers = {
    commands.RegionServersSet: _region_servers_set,
    commands.Replicate: _replicate,
    commands.SchedulerConfigSet: _scheduler_config_set,
    commands.AutopilotConfigSet: _autopilot_config_set,
    commands.RootKeyUpsert: _root_key_upsert,
    commands.RootKeyDelete: _root_key_delete,
    commands.ClusterMetadataSet: _cluster_metadata_set,
    commands.LogFormatSet: _log_format_set,
    commands.NodeAuthoritySet: _node_authority_set,
    commands.JoinTokenUpsert: _join_token_upsert,
    commands.JoinTokenDelete: _join_token_delete,
    commands.JoinTokenUse: _join_token_use,
    commands.AgentCertificatesUpsert: _agent_certificates_upsert,
    commands.AgentCertificatesDelete: _agent_certificates_delete,
    commands.CertificatesRevoke: _certificates_revoke,
    commands.CARotationStart: _ca_rotation_start,
    commands.CARotationStep: _ca_rotation_step,
    commands.Noop: _noop,
}
