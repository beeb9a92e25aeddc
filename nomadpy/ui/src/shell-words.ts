/** Split a command line into arguments as a POSIX shell does, without expansions. Pure. */

const PIECE = /(\s+)|'([^']*)'|"((?:[^"\\]|\\.)*)"|\\(.)|([^\s'"\\]+)|(.)/gs;

/** Throws if a quote is not closed. */
export function shellWords(line: string): string[] {
  const words: string[] = [];
  let isInWord = false;
  for (const [, space, single, double, escaped, plain, stray] of line.matchAll(PIECE)) {
    if (stray) throw new Error(`The command has an unmatched ${stray}.`);
    const text = single ?? double?.replace(/\\(["\\$`])/g, "$1") ?? escaped ?? plain ?? "";
    if (!space) words.push((isInWord ? words.pop() : "") + text);
    isInWord = !space;
  }
  return words;
}
