/** The findings of `nomadpy doctor` for a selected server. */
import { useLive } from "../../api/live.ts";
import { Doctor } from "../../components/doctor.tsx";
import { Segments } from "../../components/page.tsx";
import { Loaded } from "../../components/states.tsx";
import { currentQuery, setQuery } from "../../router.ts";

export function ServerDoctor() {
  const live = useLive<{ Servers: { ID: string; Node: string }[] }>("/v1/operator/raft/configuration", []);
  return (
    <Loaded live={live}>
      {({ Servers: servers }) => {
        const chosen = currentQuery.value.get("server") ?? servers[0]?.ID ?? "leader";
        return (
          <>
            <div class="table-tools">
              <Segments label="Server" options={servers.map((one) => [one.ID, one.Node])} value={chosen} choose={(server) => setQuery({ server })} />
            </div>
            <Doctor query={{ server_id: chosen }} />
          </>
        );
      }}
    </Loaded>
  );
}
