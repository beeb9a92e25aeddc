/** ACL administration: tokens, policies, roles and auth methods. */
import type { ComponentType } from "preact";
import { useAccess } from "../../access.ts";
import { Head, Tabs } from "../../components/page.tsx";
import { Empty } from "../../components/states.tsx";
import { BASE, type PageProps } from "../../router.ts";
import { AuthMethods } from "./auth-methods.tsx";
import { Policies } from "./policies.tsx";
import { Roles } from "./roles.tsx";
import { Tokens } from "./tokens.tsx";

const PARTS: [string, string, ComponentType][] = [
  ["tokens", "Tokens", Tokens],
  ["policies", "Policies", Policies],
  ["roles", "Roles", Roles],
  ["auth-methods", "Logins", AuthMethods],
];

export default function Access({ params }: PageProps) {
  const [part, , Part] = PARTS.find(([name]) => name === params["part"]) ?? PARTS[0]!;
  const { access } = useAccess();
  const address = (name: string) => `${BASE}/administration/${name}`;
  return (
    <>
      <Head title="Access" />
      {access === "open" ? (
        <Empty certain title="ACLs are disabled">
          Anyone who can reach this cluster has full access. Set <code>acl {"{ enabled = true }"}</code> in every server's configuration to restrict it.
        </Empty>
      ) : (
        <>
          <Tabs tabs={PARTS.map(([name, label]) => [address(name), label])} current={address(part)} />
          <Part />
        </>
      )}
    </>
  );
}
