/** List, add, test and delete notification channels. */
import { path, put, withQuery } from "../../api/client.ts";
import { useEvery } from "../../api/every.ts";
import { useLive } from "../../api/live.ts";
import { Action, DeleteAction } from "../../components/dialog.tsx";
import { Choice, Field, NamespaceChoice } from "../../components/field.tsx";
import { Box } from "../../components/page.tsx";
import { Loaded } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { allows, initialNamespace, scopeName } from "../../permissions.ts";
import { EVERY, session } from "../../session.ts";

interface Channel {
  Namespace: string;
  Name: string;
  Type: string;
  Scheme: string;
  MinSeverity: string;
  Error: string;
  LastDeliveryTime: number;
  /** Channels from before log format 16 have none, and count as version 1. */
  ModifyIndex?: number;
}

const POLL_MS = 15_000;
const TYPES = Object.entries({ "": "Chat, email, pager or webhook", alertmanager: "Alertmanager", heartbeat: "Heartbeat (dead man's switch)" });
const SEVERITIES = Object.entries({ warning: "All alerts", critical: "Only critical alerts" });

export function Channels() {
  const live = useLive<Channel[]>(withQuery("/v1/alerts/channels", { namespace: session.namespace.value }), []);
  useEvery(live, POLL_MS);
  return (
    <Box title="Channels" tools={<NewChannel done={live.reload} />}>
      <Loaded live={live}>
        {(channels) =>
          channels.length ? (
            <ul class="rows">
              {channels.map((channel) => (
                <Row key={`${channel.Namespace}/${channel.Name}`} channel={channel} done={live.reload} />
              ))}
            </ul>
          ) : (
            <p class="quiet">Add a channel to be notified when a problem starts and ends.</p>
          )
        }
      </Loaded>
    </Box>
  );
}

function Row({ channel, done }: { channel: Channel; done: () => void }) {
  const { Name: name, Namespace: namespace } = channel;
  const test = async () => {
    await put(withQuery(path`/v1/alerts/channel/${name}/test`, { namespace })).finally(done);
    return `${name} accepted the test message`;
  };
  const [status, tone] = channel.Error ? (["failing", "bad"] as const) : channel.LastDeliveryTime ? (["ok", "good"] as const) : (["untested", "neutral"] as const);
  return (
    <li>
      <Status status={status} tone={tone} />
      <span class="strong wrap">{name}</span>
      <span class="grow quiet">
        {channel.Type === "apprise" ? channel.Scheme : channel.Type} for {scopeName(namespace)}
        {channel.MinSeverity === "critical" && ", critical only"}
      </span>
      <Action label="Test" name={`Test ${name}`} needs="submit-job" namespace={namespace} ask={`Send a test message to ${name}?`} confirm="Send" run={test} />
      <DeleteAction what={`channel ${name}`} url={withQuery(path`/v1/alerts/channel/${name}`, { namespace })} version={channel.ModifyIndex || 1} needs="submit-job" namespace={namespace} done={done}>
        It will no longer receive notifications, and its URL cannot be recovered.
      </DeleteAction>
      {channel.Error && <span class="full hint">Delivery failed: {channel.Error}</span>}
    </li>
  );
}

/** A channel or a silence covers what the page shows, as far as the token allows. */
export const initialScope = (): string => (session.namespace.value === EVERY && allows("management") ? EVERY : initialNamespace("submit-job"));

function NewChannel({ done }: { done: () => void }) {
  const initial = { name: "", url: "", type: "", severity: "warning", namespace: initialScope() };
  const run = async ({ name, url, type, severity, namespace }: typeof initial) => {
    await put(withQuery(path`/v1/alerts/channel/${name}`, { namespace, cas: 0 }), { Name: name, URL: url.trim(), Type: type, MinSeverity: severity });
    return `Saved ${name}`;
  };
  return (
    <Action form="channel-new" label="New channel" needs="submit-job" primary ask="New channel" confirm="Save" initial={initial} run={run} done={done}>
      {({ name, url, type, severity, namespace }) => (
        <>
          <Field label="Name" value={name} pattern="[\w.\-]+" required />
          <NamespaceChoice value={namespace} needs="submit-job" canBeCluster />
          <Choice label="Type" value={type} options={TYPES} />
          <Field label="URL" value={url} type="password" hint="An Apprise or HTTP address. It is stored encrypted and cannot be read back." required />
          <Choice label="Sends" value={severity} options={SEVERITIES} />
        </>
      )}
    </Action>
  );
}
