/** Download a file through the browser. */
export function saveFile(blob: Blob, name: string): void {
  const link = document.createElement("a");
  // Browsers add an extension that matches a known type, such as .txt.
  link.href = URL.createObjectURL(new Blob([blob], { type: "application/octet-stream" }));
  link.download = name;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
}
