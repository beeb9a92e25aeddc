/** A node's allocated and used resources, drain status, drivers, devices and events. */
import type { DeviceGroup, DriverInfo, Node } from "../../api/cluster-types.ts";
import { held, holds, outsideLoad, room } from "../../capacity.ts";
import { Expiry, Meter, Time } from "../../components/figures.tsx";
import { NodeLoad } from "../../components/node-load.tsx";
import { Box, Facts } from "../../components/page.tsx";
import { Mark, Status } from "../../components/status.tsx";
import { UsageCharts } from "../../components/usage-history.tsx";
import { WithCode } from "../../components/with-code.tsx";
import { mebibytes, megahertz, plural } from "../../format.ts";
import { isLost, lostHostAdvice } from "../../node-state.ts";
import { useAllocationsOf } from "./allocations.tsx";
import { DrainState } from "./drain.tsx";
import type { NodePartProps } from "./props.ts";

export function Overview({ node }: NodePartProps) {
  const events = [...(node.Events ?? [])].reverse();
  // Whatever a lost node last reported about itself may no longer be true.
  const lost = isLost(node);
  const full = !lost && node.Attributes?.["unique.pressure"];
  const overloaded = !lost && node.Attributes?.["unique.overloaded"];
  return (
    <>
      {lost ? (
        <p class="notice">
          <Mark tone="bad" />
          <span>
            The servers have lost contact with this node, and this page shows what it last reported. <WithCode text={lostHostAdvice(node.Name)} />
          </span>
        </p>
      ) : (
        node.StatusDescription && <p class="notice">{node.StatusDescription}</p>
      )}
      {full && (
        <p class="notice" data-tone="warning">
          <Status status="full" tone="warning" /> {full}
        </p>
      )}
      {overloaded && (
        <p class="notice" data-tone="warning">
          <Status status="overloaded" tone="warning" />
          <span>
            Reservations and unreserved load exceed this node's {overloaded}. To move some allocations, run <code>nomadpy rebalance</code>.
          </span>
        </p>
      )}
      {node.Drain && <DrainState node={node} />}
      <UsageCharts query={{ by: "node", node_id: node.ID }} />
      <div class="columns wide">
        <div>
          <Held node={node} />
          <AgentDetails node={node} />
        </div>
        <div>
          {node.Status === "down" || lost ? (
            <Box title="Drivers">
              <p class="quiet">Their health is unknown until the node is back.</p>
            </Box>
          ) : (
            <>
              <Drivers drivers={node.Drivers ?? {}} />
              <Devices groups={node.NodeResources.Devices ?? []} />
            </>
          )}
          <Box title="Events">
            <ul class="events">
              {events.map((event) => (
                <li key={event.Timestamp + event.Message}>
                  <Time ns={Date.parse(event.Timestamp) * 1e6} />
                  <b>{event.Subsystem}</b>
                  <span>{event.Message}</span>
                </li>
              ))}
            </ul>
          </Box>
        </div>
      </div>
    </>
  );
}

function Held({ node }: { node: Node }) {
  const { data: allocs, error } = useAllocationsOf(node.ID);
  const has = room(node.NodeResources, node.ReservedResources);
  if (!allocs) return error ? <p class="hint">Allocated resources are unavailable: {error.message}.</p> : null;
  const taken = held(allocs);
  return (
    <>
      <Box title="Allocated">
        <p class="facts">{plural(allocs.filter(holds).length, "allocation")}</p>
        <Meter label="CPU" used={taken.cpu} total={has.cpu} show={megahertz} />
        <Meter label="Memory" used={taken.memory} total={has.memory} show={mebibytes} />
        <Meter label="Disk" used={taken.disk} total={has.disk} show={mebibytes} />
      </Box>
      <Box title="Load">
        <NodeLoad nodeID={node.ID} capacity={has} reserved={taken} outside={outsideLoad(node.Attributes?.["unique.outside_load"])} />
      </Box>
    </>
  );
}

function AgentDetails({ node }: { node: Node }) {
  const attributes = node.Attributes ?? {};
  return (
    <Box title="Agent">
      <Facts
        facts={[
          ["Version", attributes["nomadpy.version"]],
          ["Certificate expires", <Expiry time={attributes["unique.nomadpy.certificate_expiry"]} />],
          ["Operating system", [attributes["os.name"], attributes["os.version"]].filter(Boolean).join(" ")],
          ["Kernel", attributes["kernel.version"]],
        ]}
      />
    </Box>
  );
}

function Drivers({ drivers }: { drivers: Record<string, DriverInfo> }) {
  const rows = Object.entries(drivers).sort(([a, one], [b, other]) => Number(other.Detected) - Number(one.Detected) || a.localeCompare(b));
  return (
    <Box title="Drivers">
      <ul class="facts-list">
        {rows.map(([name, driver]) => (
          <li key={name}>
            <b>{name}</b>
            <Status
              status={driver.Healthy ? "healthy" : driver.Detected ? "unhealthy" : "not detected"}
              tone={driver.Healthy ? "good" : driver.Detected ? "bad" : "ended"}
            />
            {!driver.Healthy && driver.HealthDescription && <span class="hint wrap">{driver.HealthDescription}</span>}
          </li>
        ))}
      </ul>
    </Box>
  );
}

function Devices({ groups }: { groups: DeviceGroup[] }) {
  if (!groups.length) return null;
  return (
    <Box title="Devices">
      <ul class="facts-list">
        {groups.map((group) => {
          const all = group.Instances ?? [];
          const sick = all.filter((one) => !one.Healthy);
          return (
            <li key={`${group.Vendor}/${group.Type}/${group.Name}`}>
              <b class="wrap">{[group.Vendor, group.Type, group.Name].filter(Boolean).join("/")}</b>
              <Status
                status={sick.length ? `${sick.length} of ${all.length} unhealthy` : `${all.length} healthy`}
                tone={sick.length ? "bad" : "good"}
              />
              {sick.map((one) => (
                <span key={one.ID} class="hint wrap">
                  {one.ID}: {one.HealthDescription}
                </span>
              ))}
            </li>
          );
        })}
      </ul>
    </Box>
  );
}
