// The search of the site: MiniSearch over the sections that Zensical lists in search.json.
//
// The theme's own search finds only sections that contain every word of the query, and knows no
// word forms. So it cannot answer a question such as "how do I rerun failed jobs?".
// A section is also found by its index terms, the readers' own words in index_terms.toml.
// A query that is just a term of the glossary, or the title of an internal page, also lists that entry.
import MiniSearch from "./minisearch.js";
import { stemmer } from "./stemmer.js";

const SITE = new URL("..", import.meta.url);
const RESULTS_MAX = 10;
const EXCERPT_WORDS = 28;
const FILLERS = new Set(
  `a about am an and any are aren as at be been being but by can could d did didn do does doesn don for from get
   had has have he her his how i if in into is isn it its just let ll m make may me might must my need of on or
   our please possible quorker s she should so some somebody someone something t than that the their them then
   there these they this those to us use ve want was way we were what when where which why will with won would
   you your`.split(/\s+/),
);
const SECOND_CHOICE = /^(reference|project\/notebooks)/;

const dialog = document.getElementById("search-dialog");
const [input, status, list] = dialog.children;
let index;

const wordsOf = (text) => text.match(/[\p{L}\p{N}]+/gu) ?? [];
const termOf = (word) => (FILLERS.has(word.toLowerCase()) ? null : stemmer(word));
const textOf = (html) => new DOMParser().parseFromString(html.replaceAll("><", "> <"), "text/html").body.textContent;
const fetchJson = async (path) => (await fetch(new URL(path, SITE))).json();

async function loadIndex() {
  const files = ["search.json", "site/index_terms.json", "site/named_entries.json"];
  const [{ items }, indexTerms, entries] = await Promise.all(files.map(fetchJson));
  const sections = items.map(({ location, title, text, path }) => ({
    id: location,
    title: textOf(title),
    text: textOf(text),
    indexTerms: indexTerms[location] ?? "",
    page: path.at(-1) ?? "",
    path: path.join(" › "),
  }));
  const loaded = new MiniSearch({
    fields: ["title", "indexTerms", "text", "page"],
    storeFields: ["title", "indexTerms", "text", "path"],
    tokenize: wordsOf,
    processTerm: termOf,
  });
  loaded.addAll(sections);
  return { loaded, entries };
}

const isKnown = (loaded, words) => loaded.search(words, { combineWith: "AND" }).length > 0;

/** Return "time zone" for "timezone", if the manual has only the two words. */
function splitCompound(loaded, word) {
  if (isKnown(loaded, word)) return word;
  const cuts = [...word].map((_, at) => [word.slice(0, at), word.slice(at)]).slice(3, -2);
  return cuts.find((parts) => parts.every(termOf) && isKnown(loaded, parts.join(" ")))?.join(" ") ?? word;
}

/** Readers who ask a question look for a guide, and most often for a section that has index terms. */
function weightOf(location, { indexTerms }) {
  if (SECOND_CHOICE.test(location)) return 0.4;
  return indexTerms ? 1 : 0.6;
}

function findByName(entries, typed) {
  const termsOf = (text) => wordsOf(text).map(termOf).filter(Boolean);
  const terms = termsOf(typed);
  const named = entries.filter(({ title }) => title.split(", ").some((name) => terms.length && termsOf(name).join() === terms.join()));
  return named.map((entry) => ({ ...entry, terms }));
}

function find(loaded, typed) {
  const query = wordsOf(typed).map((word) => splitCompound(loaded, word)).join(" ");
  const isHalfTyped = !isKnown(loaded, wordsOf(query).at(-1) ?? "");
  const options = {
    boost: { title: 2, indexTerms: 2, page: 0.5 },
    boostDocument: (location, _, section) => weightOf(location, section),
    prefix: (term, position, terms) => isHalfTyped && position === terms.length - 1 && term.length > 2,
  };
  const found = loaded.search(query, options);
  return found.length ? found : loaded.search(query, { ...options, fuzzy: 0.25 });
}

/** A section with the word in its heading goes before the word's definition, unless the reader asks "what". */
function resultsFor({ loaded, entries }, typed) {
  const found = find(loaded, typed);
  const isInHeading = Object.values(found[0]?.match ?? {}).some((fields) => fields.includes("title"));
  found.splice(isInHeading && !/^\s*what\b/i.test(typed) ? 1 : 0, 0, ...findByName(entries, typed));
  return found;
}

function element(tag, ...children) {
  const made = document.createElement(tag);
  made.append(...children);
  return made;
}

/** Return the passage of a section that has the most words of the query, with these words marked. */
function excerptOf({ text, terms }) {
  const words = text.trim().split(/\s+/);
  const hits = words.map((word) => wordsOf(word).map(termOf).find((term) => terms.includes(term)));
  const counts = hits.map((hit, at) => (hit ? new Set(hits.slice(at, at + EXCERPT_WORDS - 5)).size : 0));
  const start = Math.max(0, counts.indexOf(Math.max(...counts)) - 5);
  const shown = words.slice(start, start + EXCERPT_WORDS);
  const marked = shown.flatMap((word, at) => [hits[start + at] ? element("mark", word) : word, " "]);
  return element("span", start ? "… " : "", ...marked, start + EXCERPT_WORDS < words.length ? "…" : "");
}

function rowOf(result) {
  const link = element("a", element("small", result.path), element("b", result.title), excerptOf(result));
  link.href = new URL(result.id, SITE);
  return element("li", link);
}

async function showResults() {
  const results = resultsFor(await index, input.value).slice(0, RESULTS_MAX);
  list.replaceChildren(...results.map(rowOf));
  status.textContent = input.value.trim() && !results.length ? "No page has these words." : "";
}

function open() {
  index ??= loadIndex();
  index.catch(() => (status.textContent = "The search index could not be loaded. Reload the page."));
  dialog.showModal();
  input.select();
}

input.oninput = showResults;
document.getElementById("search-button").onclick = open;
document.querySelector("label[for=__search]").onclick = (event) => (event.preventDefault(), open());
dialog.onclick = ({ target }) => (target === dialog || target.closest("a")) && dialog.close();
dialog.onkeydown = (event) => {
  const stops = [input, ...list.querySelectorAll("a")];
  const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  if (step) stops[stops.indexOf(document.activeElement) + step]?.focus();
  else if (event.key === "Enter" && event.target === input) stops[1]?.click();
  else if (event.key === "Escape") dialog.close();
  else return;
  event.preventDefault();
};
document.addEventListener("keydown", (event) => {
  const isShortcut = event.key === "/" || (event.key === "k" && (event.ctrlKey || event.metaKey));
  if (!isShortcut || dialog.open) return;
  event.preventDefault();
  open();
});
