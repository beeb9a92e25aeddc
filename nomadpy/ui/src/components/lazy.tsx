/** Load a page or a large module, such as the editor or the terminal, when it is first needed. */
import { useSignal } from "@preact/signals";
import type { VNode } from "preact";
import { useEffect } from "preact/hooks";
import { checkAgent, outage } from "../api/heartbeat.ts";
import { hasUnsaved } from "../unsaved.ts";
import { Problem } from "./states.tsx";

/** `failure` is the error to render if the module could not be loaded. */
export function useModule<T>(load: () => Promise<T>): { module: T | undefined; failure: VNode | undefined } {
  const module = useSignal<T | undefined>(undefined);
  const hasFailed = useSignal(false);
  const isUnreachable = hasFailed.value && outage.value?.kind === "unreachable";
  useEffect(() => {
    load().then(
      (loaded) => (module.value = loaded),
      () => checkAgent().then(() => (hasFailed.value = true)),
    );
  }, []);
  useEffect(() => {
    if (!isUnreachable) return undefined;
    // Browsers remember a failed import until the page is reloaded.
    return outage.subscribe((current) => current?.kind === "unreachable" || hasUnsaved() || location.reload());
  }, [isUnreachable]);
  const failure = hasFailed.value ? (
    <Problem title="This page could not be loaded" action={isUnreachable ? undefined : { label: "Reload", run: () => location.reload() }}>
      {isUnreachable ? "It will open when the agent is back." : "The agent may have been restarted or upgraded."}
    </Problem>
  ) : undefined;
  return { module: module.value, failure };
}
