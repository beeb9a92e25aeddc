/** Encode text as the API's byte fields expect it. Pure. */
export const base64Of = (text: string): string => btoa(Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join(""));
