/** A host volume's backups: create and restore them, and recover the volume of a lost node. */
import { useEffect } from "preact/hooks";
import { type ApiError, get, path, put, withQuery } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { Action, DeleteAction } from "../../components/dialog.tsx";
import { Time } from "../../components/figures.tsx";
import { Warning } from "../../components/form.tsx";
import { Box } from "../../components/page.tsx";
import { actions, ResourceList } from "../../components/resource-list.tsx";
import { Mark } from "../../components/status.tsx";
import { duration, sentence, shortId } from "../../format.ts";

export interface BackedUpVolume {
  ID: string;
  Name: string;
  Namespace: string;
  State: string;
  Backup?: { Schedule: string; TimeZone: string; Keep: number };
  BackupWarning?: string;
  ClusterBackupInterval?: number;
  RestoreIncomplete?: boolean;
  /** It has finished when Step is empty. */
  Operation?: { ID: string; Kind: string; Step: string; Waiting: string; Error: string; EndTime: number };
}

interface Backup {
  ID: string;
  Time: number;
  Reason: string;
}

export interface RecoveryPlan {
  NodeID: string;
  NodeName: string;
  Jobs: string[] | null;
  Warnings: string[] | null;
  Backup: Backup | null;
  /** Takes precedence over the backup. */
  Replica: { ID: string; Time: number } | null;
  Loss: string;
  VolumeNames: string[];
  WriterRisk: string;
}

export const urlOf = (volume: BackedUpVolume, action: string, query: Record<string, string | boolean> = {}) =>
  withQuery(path`/v1/volume/host/${volume.ID}/${action}`, { namespace: volume.Namespace, ...query });

/** The permission for every action that can discard a volume's data. */
export const destructive = (volume: BackedUpVolume) => ({ needs: "host-volume-delete", namespace: volume.Namespace }) as const;

export function Backups({ volume }: { volume: BackedUpVolume }) {
  const live = useLive<Backup[] | null>(urlOf(volume, "backups"), []);
  // Listing runs restic on a node, so repeat it only when an operation ends or the node comes or goes.
  useEffect(live.reload, [volume.Operation?.EndTime, volume.State]);
  const busy = Boolean(volume.Operation?.Step);
  const unavailable = volume.State === "unavailable";
  const start = (action: string, query = {}) => async () => void (await put(urlOf(volume, action, query)));
  const restore = (backup: Backup) =>
    start("restore", { backup: backup.ID })().catch((cause: ApiError) => {
      throw cause.subcode === "volume-in-use" ? new Error(`${volume.Name} is in use. Stop the jobs under "Used by", and then restore it.`) : cause;
    });
  const policy = volume.Backup;
  const tools = busy ? (
    <Action {...destructive(volume)} label="Cancel" ask="Cancel the operation?" confirm="Cancel it" danger run={start("cancel")}>
      <p>A canceled restore can leave the volume unavailable until another restore succeeds.</p>
    </Action>
  ) : unavailable ? (
    <Recover volume={volume} />
  ) : (
    <Action needs="host-volume-create" namespace={volume.Namespace} label="Back up now" run={start("backup")} />
  );
  return (
    <Box title="Backups" tools={tools}>
      <p class="facts">{policy ? `Scheduled at ${policy.Schedule} (${policy.TimeZone}), keeping ${policy.Keep}` : volume.ClusterBackupInterval ? `Every ${duration(volume.ClusterBackupInterval / 1e9)}, by the cluster's policy` : "No schedule. To set one, add a backup block to the volume's specification."}</p>
      {volume.Operation && <Progress operation={volume.Operation} />}
      {volume.RestoreIncomplete && !busy && <p class="failure">A restore did not finish. The volume is unavailable until another one succeeds.</p>}
      {volume.BackupWarning && <p class="failure">The last backup is not a point-in-time copy: {volume.BackupWarning}</p>}
      {live.error ? (
        <p class="notice">
          <Mark tone="warning" />
          <span>Cannot list backups: {sentence(live.error.message)}</span>
        </p>
      ) : (
        <ResourceList<Backup>
          what="backup"
          live={live}
          rowKey={(backup) => backup.ID}
          order="-Created"
          pageRows={10}
          columns={[
            { title: "ID", cell: (backup) => <code>{shortId(backup.ID)}</code>, minor: true },
            { title: "Created", cell: (backup) => <Time ns={backup.Time} />, sort: (backup) => backup.Time },
            { title: "Reason", cell: (backup) => backup.Reason, minor: true },
            actions((backup) => (
              <>
                <Action {...destructive(volume)} label="Restore" name={`Restore backup ${shortId(backup.ID)}`} danger disabled={busy || (unavailable && !volume.RestoreIncomplete)} ask={`Restore ${volume.Name}?`} run={() => restore(backup)}>
                  <p>
                    This replaces all of its files with the backup from <Time ns={backup.Time} />. Later writes are lost. Stop the jobs that use it first.
                  </p>
                </Action>
                <DeleteAction {...destructive(volume)} what={`backup ${shortId(backup.ID)}`} url={urlOf(volume, "backups", { backup: backup.ID })} done={live.reload}>This cannot be undone.</DeleteAction>
              </>
            )),
          ]}
          empty={<p class="quiet">This volume has no backups.</p>}
        />
      )}
    </Box>
  );
}

function Progress({ operation: { Kind, Step, Waiting, Error, EndTime } }: { operation: NonNullable<BackedUpVolume["Operation"]> }) {
  const [tone, outcome] = Step ? (["progress", "is in progress"] as const) : Error ? (["bad", "failed"] as const) : (["good", "succeeded"] as const);
  return (
    <p class="notice" role="status">
      <Mark tone={tone} />
      <span>
        The {Kind === "recover" ? "recovery" : Kind} {outcome} {Step ? `(step: ${Step})` : <Time ns={EndTime} />}. {sentence(Error || Waiting)}
      </span>
    </p>
  );
}

function Recover({ volume }: { volume: BackedUpVolume }) {
  const kindOf = (plan: RecoveryPlan) => (plan.Replica ? "replica" : "backup");
  const copyOf = (plan: RecoveryPlan) => (plan.Replica ?? plan.Backup)!;
  const load = (signal: AbortSignal) => get<RecoveryPlan>(urlOf(volume, "recover"), { signal, waitMs: 120_000 });
  // Recover exactly what the user reviewed. The form requires the checkbox whenever `force` is needed.
  const run = async (_values: object, plan: RecoveryPlan) => void (await put(urlOf(volume, "recover", { [kindOf(plan)]: copyOf(plan).ID, node_id: plan.NodeID, force: Boolean(plan.WriterRisk) })));
  return (
    <Action {...destructive(volume)} label="Recover on another node" danger ask={`Recover ${volume.Name}?`} confirm="Recover" load={load} run={run}>
      {(_fields, plan) => (
        <>
          <p>
            This restores the {kindOf(plan)} of {plan.VolumeNames.join(", ") || volume.Name} from <Time ns={copyOf(plan).Time} /> on {plan.NodeName}. <b>Writes made after that {kindOf(plan)} are lost.</b> If
            the host can be repaired soon, wait for it instead.
          </p>
          {Boolean(plan.Jobs?.length) && <p>Jobs that use it: {plan.Jobs?.join(", ")}</p>}
          {[...(plan.Warnings ?? []), plan.WriterRisk].filter(Boolean).map((warning) => <Warning key={warning} text={sentence(warning)} />)}
          {plan.WriterRisk && (
            <label>
              <input type="checkbox" required /> I have checked that the old host is powered off
            </label>
          )}
        </>
      )}
    </Action>
  );
}
