/** Full-text search over the manual's sections. The build writes the entries, and the browser indexes them on first use. */
import MiniSearch from "minisearch";

export interface Entry {
  /** The URL, relative to the site's root. */
  id: string;
  page: string;
  /** Empty for a page's introduction. */
  heading: string;
  text: string;
  /** How to rank it against an equally good match. */
  weight: number;
}

export interface Result {
  entry: Entry;
  /** The words that matched. */
  terms: string[];
}

const STOP_WORDS = new Set("a an and are can do does how i in is it my of the to what".split(" "));

/** Return a function that finds the sections with all the words of a query, or else with some of them. */
export async function createSearch(entries: Entry[]): Promise<(query: string) => Result[]> {
  const byId = new Map(entries.map((entry) => [entry.id, entry]));
  const index = new MiniSearch<Entry>({
    fields: ["title", "page", "text"],
    extractField: (entry, field) => (field === "title" ? entry.heading || entry.page : entry[field as "id" | "page" | "text"]),
    // Underscores stay, so that a search for a setting finds exactly that name.
    tokenize: (text) => text.split(/[^\p{L}\p{N}_]+/u),
    processTerm: (term) => {
      const word = term.toLowerCase();
      if (!word || STOP_WORDS.has(word)) return null;
      return word.includes("_") ? [word, ...word.split("_").filter(Boolean)] : word;
    },
    searchOptions: {
      boost: { title: 4, page: 2 },
      boostDocument: (id: string) => byId.get(id)!.weight,
      processTerm: (term) => (STOP_WORDS.has(term.toLowerCase()) ? null : term.toLowerCase()),
      prefix: true,
      weights: { prefix: 0.7, fuzzy: 0.4 },
    },
  });
  await index.addAllAsync(entries, { chunkSize: 200 });
  return (query) => {
    for (const options of [{ combineWith: "AND" }, { combineWith: "AND", fuzzy: 0.2 }, { combineWith: "OR" }] as const) {
      const matches = index.search(query, options);
      if (matches.length) return matches.map((match) => ({ entry: byId.get(match.id)!, terms: match.terms }));
    }
    return [];
  };
}

/** Return the text around the first match, split so that the parts at odd positions are the matches. */
export function excerpt({ entry, terms }: Result): string[] {
  // Terms consist of letters, digits and underscores, so they need no escaping.
  const pattern = new RegExp(`(?<![\\p{L}\\p{N}])(${terms.toSorted((a, b) => b.length - a.length).join("|")})`, "iu");
  const start = entry.text.lastIndexOf(" ", Math.max(0, entry.text.search(pattern) - 50)) + 1;
  const text = entry.text.slice(start);
  return `${start ? "… " : ""}${text.length > 180 ? text.slice(0, 180).replace(/ \S*$/, " …") : text}`.split(pattern);
}
