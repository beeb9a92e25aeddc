/** Load a large module, such as the editor or the terminal, when a component first needs it. */
import { useSignal } from "@preact/signals";
import type { VNode } from "preact";
import { useEffect } from "preact/hooks";
import { Problem } from "./states.tsx";

/** `failure` is the error to render if the module could not be loaded. */
export function useModule<T>(load: () => Promise<T>): { module: T | undefined; failure: VNode | undefined } {
  const module = useSignal<T | undefined>(undefined);
  const error = useSignal("");
  useEffect(() => {
    load().then(
      (loaded) => (module.value = loaded),
      (cause: unknown) => (error.value = String(cause)),
    );
  }, []);
  const failure = error.value ? (
    <Problem title="This page could not be loaded" action={{ label: "Reload", run: () => location.reload() }}>
      The agent may be unreachable, or it may have been upgraded. {error.value}
    </Problem>
  ) : undefined;
  return { module: module.value, failure };
}
