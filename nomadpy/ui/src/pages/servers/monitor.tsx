/** A server's live log. */
import { withQuery } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { chosenLevel, Levels } from "../../components/levels.tsx";
import { LogView } from "../../components/log-view.tsx";
import { Loaded } from "../../components/states.tsx";
import { currentQuery, setQuery } from "../../router.ts";

export function Monitor() {
  const live = useLive<{ Members: { Name: string }[] | null }>("/v1/agent/members", []);
  return (
    <Loaded live={live}>
      {({ Members: members }) => {
        const names = (members ?? []).map((one) => one.Name).sort();
        const said = currentQuery.value.get("server") ?? "";
        const name = names.includes(said) ? said : (names[0] ?? "");
        const choice = (
          <>
            <label>
              <span class="hidden">Server</span>
              <select value={name} onChange={(event) => setQuery({ server: event.currentTarget.value })}>
                {names.map((one) => (
                  <option key={one} value={one}>
                    {one}
                  </option>
                ))}
              </select>
            </label>
            <Levels />
          </>
        );
        return (
          <LogView
            url={withQuery("/v1/agent/monitor", { server_id: name, log_level: chosenLevel(), plain: true })}
            label={`Agent log for ${name}`}
            tools={choice}
          >
            From the CLI, run <code>nomadpy monitor -server-id {name}</code>
          </LogView>
        );
      }}
    </Loaded>
  );
}
