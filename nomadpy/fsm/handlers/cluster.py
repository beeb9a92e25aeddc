"""Apply commands for cluster settings, root keys, join tokens and certificates."""

from nomadpy.fsm import commands
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.tables import future_times, joining, operator, trust


def apply_scheduler_config_set(tx: Transaction, c: commands.SchedulerConfigSet) -> object:
    return operator.set_scheduler_config(tx, c.config, c.cas)


def apply_autopilot_config_set(tx: Transaction, c: commands.AutopilotConfigSet) -> object:
    return operator.set_autopilot_config(tx, c.config, c.cas)


def apply_root_key_upsert(tx: Transaction, c: commands.RootKeyUpsert) -> None:
    operator.upsert_root_key(tx, c.key, full=c.full)


def apply_root_key_delete(tx: Transaction, c: commands.RootKeyDelete) -> None:
    operator.delete_root_key(tx, c.key_id, force=c.force)


def apply_cluster_metadata_set(tx: Transaction, c: commands.ClusterMetadataSet) -> object:
    return operator.set_cluster_metadata(tx, c.cluster_id, log_format=c.log_format).cluster_id


def apply_clock_rewind(tx: Transaction, c: commands.ClockRewind) -> None:
    future_times.rewind(tx, c.tables)


def apply_log_format_set(tx: Transaction, c: commands.LogFormatSet) -> None:
    operator.raise_log_format(tx, c.version)


def apply_node_authority_set(tx: Transaction, c: commands.NodeAuthoritySet) -> None:
    joining.set_node_authority(tx, c.authority)


def apply_join_token_upsert(tx: Transaction, c: commands.JoinTokenUpsert) -> None:
    joining.upsert_join_token(tx, c.token)


def apply_join_token_delete(tx: Transaction, c: commands.JoinTokenDelete) -> None:
    joining.delete_join_token(tx, c.id)


def apply_join_token_use(tx: Transaction, c: commands.JoinTokenUse) -> None:
    joining.use_join_token(tx, c.id, c.role, c.machine)
    if tx.log_format() >= trust.SINCE_FORMAT:
        trust.record_join(tx, c.machine, c.role)
    if c.record is not None:
        joining.add_to_history(tx, c.record)


def apply_agent_certificates_upsert(tx: Transaction, c: commands.AgentCertificatesUpsert) -> None:
    trust.record_certificates(tx, c.seen)


def apply_agent_certificates_delete(tx: Transaction, c: commands.AgentCertificatesDelete) -> None:
    trust.forget_certificates(tx, c.ids)


def apply_certificates_revoke(tx: Transaction, c: commands.CertificatesRevoke) -> None:
    trust.revoke(tx, c.revocations)


def apply_ca_rotation_start(tx: Transaction, c: commands.CARotationStart) -> None:
    trust.start_rotation(tx, c.ca, c.link, c.replaces, skip_offline=c.skip_offline)


def apply_ca_rotation_step(tx: Transaction, c: commands.CARotationStep) -> None:
    trust.finish_phase(tx, c.phase, c.start_time)


def apply_noop(_tx: Transaction, _: commands.Noop) -> None:
    """Do nothing."""
