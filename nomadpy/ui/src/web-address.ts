/** Whether a user-supplied URL is http or https. Other schemes, such as javascript:, could run code. Pure. */
export function isWebAddress(text: string): boolean {
  return URL.canParse(text) && ["http:", "https:"].includes(new URL(text).protocol);
}
