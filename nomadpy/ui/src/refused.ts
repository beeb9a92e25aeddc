/** Explain why a request was denied. Pure. */

/** Turn an X-Nomadpy-Reason header, such as "lacks read-job in namespace shop", into a sentence. "" gives the generic message. */
export function whyRefused(reason: string, said: string): string {
  const right = reason.replace(/^lacks /, "");
  if (right !== reason) return `This requires ${right}`;
  if (reason.startsWith("token ")) return `Your token ${reason === "token expired" ? "has expired" : "is not valid"}`;
  return reason || said;
}
