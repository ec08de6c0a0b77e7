// The search of the site: MiniSearch over the sections that Zensical lists in search.json.
//
// The theme's own search finds only sections that contain every word of the query, and knows no
// word forms. So it cannot answer a question such as "how do I rerun failed jobs?".
import MiniSearch from "./minisearch.js";
import { stemmer } from "./stemmer.js";

const SITE = new URL("..", import.meta.url);
const RESULTS_MAX = 10;
const EXCERPT_WORDS = 28;
const FILLERS = new Set(
  `a an and are as at be by can could do does for from get has have how i if in into is it its make me my of on or
   quorker s should so that the their them there this to use want way we what when where which will with you your`.split(/\s+/),
);
// Readers who ask a question look for a guide, so these pages rank lower.
const SECOND_CHOICE = /^(reference|project\/notebooks)/;

const dialog = document.getElementById("search-dialog");
const [input, status, list] = dialog.children;
let index;

const wordsOf = (text) => text.match(/[\p{L}\p{N}]+/gu) ?? [];
const termOf = (word) => (FILLERS.has(word.toLowerCase()) ? null : stemmer(word));
const textOf = (html) => new DOMParser().parseFromString(html.replaceAll("><", "> <"), "text/html").body.textContent;

async function loadIndex() {
  const { items } = await (await fetch(new URL("search.json", SITE))).json();
  const sections = items.map(({ location, title, text, path }) => ({
    id: location,
    title: textOf(title),
    text: textOf(text),
    page: path.at(-1) ?? "",
    path: path.join(" › "),
  }));
  const loaded = new MiniSearch({
    fields: ["title", "text", "page"],
    storeFields: ["title", "text", "path"],
    tokenize: wordsOf,
    processTerm: termOf,
  });
  loaded.addAll(sections);
  return loaded;
}

/** Return "time zone" for "timezone", if the manual has only the two words. */
function splitCompound(loaded, word) {
  const isKnown = (words) => loaded.search(words, { combineWith: "AND" }).length > 0;
  if (isKnown(word)) return word;
  const cuts = [...word].map((_, at) => [word.slice(0, at), word.slice(at)]).slice(3, -2);
  return cuts.find((parts) => parts.every(termOf) && isKnown(parts.join(" ")))?.join(" ") ?? word;
}

function find(loaded, typed) {
  const query = wordsOf(typed).map((word) => splitCompound(loaded, word)).join(" ");
  const options = {
    boost: { title: 2, page: 0.5 },
    boostDocument: (location) => (SECOND_CHOICE.test(location) ? 0.4 : 1),
    prefix: (term, position, terms) => position === terms.length - 1 && term.length > 2, // it may be half typed
  };
  const found = loaded.search(query, options);
  return found.length ? found : loaded.search(query, { ...options, fuzzy: 0.25 });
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
  const results = find(await index, input.value).slice(0, RESULTS_MAX);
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
