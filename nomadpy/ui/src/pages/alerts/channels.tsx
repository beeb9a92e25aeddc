/** List, add, test and delete notification channels. */
import { useSignal } from "@preact/signals";
import { path, put, remove, withQuery } from "../../api/client.ts";
import { useEvery } from "../../api/every.ts";
import { useLive } from "../../api/live.ts";
import { Action } from "../../components/dialog.tsx";
import { Choice, Field } from "../../components/field.tsx";
import { Box } from "../../components/page.tsx";
import { Loaded } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { session } from "../../session.ts";

interface Channel {
  Namespace: string;
  Name: string;
  Type: string;
  Scheme: string;
  MinSeverity: string;
  Error: string;
  LastDeliveryTime: number;
}

const POLL_MS = 15_000;
const TYPES = Object.entries({ "": "Chat, email, pager or webhook", alertmanager: "Alertmanager", heartbeat: "Heartbeat (dead man's switch)" });
const SEVERITIES = Object.entries({ warning: "All alerts", critical: "Only critical alerts" });

export const scopeName = (namespace: string): string => (namespace === "*" ? "the whole cluster" : `namespace ${namespace}`);

export function Channels() {
  const live = useLive<Channel[]>(withQuery("/v1/alerts/channels", { namespace: session.namespace.value }), []);
  useEvery(live, POLL_MS);
  return (
    <Box title="Channels" tools={<NewChannel key={session.namespace.value} done={live.reload} />}>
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
  const discard = async () => {
    await remove(withQuery(path`/v1/alerts/channel/${name}`, { namespace }));
    done();
    return `Deleted ${name}`;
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
      <Action label="Test" name={`Test ${name}`} ask={`Send a test message to ${name}?`} confirm="Send" run={test} />
      <Action label="Delete" name={`Delete ${name}`} danger ask={`Delete the channel ${name}?`} run={discard} />
      {channel.Error && <span class="full hint">Delivery failed: {channel.Error}</span>}
    </li>
  );
}

function NewChannel({ done }: { done: () => void }) {
  const namespaces = useLive<{ Name: string }[]>("/v1/namespaces", []);
  const name = useSignal("");
  const url = useSignal("");
  const type = useSignal("");
  const severity = useSignal("warning");
  const scope = useSignal(session.namespace.value);
  const scopes = [...new Set(["*", scope.value, ...(namespaces.data ?? []).map((namespace) => namespace.Name)])];
  const run = async () => {
    const body = { Name: name.value.trim(), URL: url.value.trim(), Type: type.value, MinSeverity: severity.value };
    await put(withQuery(path`/v1/alerts/channel/${body.Name}`, { namespace: scope.value }), body);
    name.value = url.value = "";
    done();
    return `Saved ${body.Name}`;
  };
  return (
    <Action label="New channel" primary ask="New channel" confirm="Save" run={run}>
      <div class="form">
        <Field label="Name" value={name} pattern="[\w.\-]+" required />
        <Choice label="Type" value={type} options={TYPES} />
        <Field label="URL" value={url} type="password" hint="An Apprise or HTTP address. It is stored encrypted and cannot be read back." required />
        <Choice label="Covers" value={scope} options={scopes.map((namespace) => [namespace, scopeName(namespace)] as const)} />
        <Choice label="Sends" value={severity} options={SEVERITIES} />
      </div>
    </Action>
  );
}
