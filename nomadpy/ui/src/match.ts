/** Match URL paths to pages. Pure. */

/**
 * Return the values of the `:name` parameters in `pattern`, or undefined if the path does not match. A final `:name?` is
 * optional.
 */
export function matchPath(pattern: string, path: string): Record<string, string> | undefined {
  const wanted = pattern.split("/").filter(Boolean);
  const parts = path.split("/").filter(Boolean);
  if (parts.length > wanted.length) return undefined;
  const names: Record<string, string> = {};
  for (const [at, word] of wanted.entries()) {
    const part = parts[at];
    if (!word.startsWith(":")) {
      if (word !== part) return undefined;
    } else if (part !== undefined) names[word.replace(/^:|\?$/g, "")] = decoded(part);
    else if (!word.endsWith("?")) return undefined;
  }
  return names;
}

/** Split a name such as "web@default", as in Nomad's links. The namespace is "" if omitted. */
export function splitNamespace(text: string): { name: string; namespace: string } {
  const at = text.lastIndexOf("@");
  return at < 1 ? { name: text, namespace: "" } : { name: text.slice(0, at), namespace: text.slice(at + 1) };
}

/**
 * Parse `/jobs/NAME@NAMESPACE/TAB`. A child job's name contains a slash, which looks like a tab in hand-written URLs that do
 * not encode it.
 */
export function jobOf(params: Record<string, string>): { id: string; namespace: string; part: string } {
  const { name, namespace } = splitNamespace(params["job"] ?? "");
  const part = params["part"] ?? "";
  if (!/^(dispatch|periodic)-/.test(part)) return { id: name, namespace, part };
  const run = splitNamespace(part);
  return { id: `${name}/${run.name}`, namespace: namespace || run.namespace, part: "" };
}

function decoded(part: string): string {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}
